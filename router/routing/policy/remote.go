package policy

// A pool is a cache that several engines share. The index reports what it holds, but not whether an
// engine really loads from it. So a rank's credit is worth the share of it that its responses have
// reported as cached. Before the first such report, the registration is believed.
//
// A pool announces no evictions, so a miss may be the pool's fault. Where there is a sign of that,
// only a run of misses counts against the rank.

const (
	// remoteMemory is the number of responses that remoteUse.loaded averages over.
	remoteMemory = 4
	// Each of two signs multiplies the misses in a row that count by missesPerSign: the rank has
	// loaded before, and the index doubts the score of a pool that is more than a guess.
	missesPerSign = 4
	// From reliableShare on, a hit in the pool shows a rank's speed as one in host memory does. A slow
	// pool then makes moves dearer.
	reliableShare = 0.9
	// The weights of spill.wait were tuned on seeds 101 to 103 of pool-coding, with a fast and a slow pool.
	memoryWaitWeight = 4
	loadWaitWeight   = 3
)

// remoteUse is what is known about a rank's use of its pool.
type remoteUse struct {
	presumed   bool    // its registration does not name the pool
	unreported bool    // the last response that could have shown a load stated no hit count
	loaded     average // the share of the pool's further tokens that its responses reported
	// A hit at a conversation's home may come from a silent tier, so it excuses no miss of another request.
	atHome, away missRun
}

// missRun is the latest responses to one kind of request.
type missRun struct {
	hasLoaded bool
	misses    int // in a row
}

// add takes the share of the pool's tokens that a response reported. It returns for how many responses
// that counts: none while evictions may explain the run, and all of the run once they no longer do.
func (r *missRun) add(loaded float64, doubted bool) (responses int) {
	needed := 1
	if r.hasLoaded {
		needed *= missesPerSign
	}
	if doubted {
		needed *= missesPerSign
	}
	r.hasLoaded = r.hasLoaded || loaded >= 0.5
	if loaded >= reliableShare {
		r.misses = 0
		return 1
	}
	r.misses++
	if r.misses < needed {
		return 0
	}
	return needed
}

// share returns the part of the pool's credit that the rank gets. A presumption that no response
// can refute would last for ever, so it gets none.
func (u *remoteUse) share() float64 {
	switch {
	case u.loaded.samples > 0:
		return u.loaded.value
	case u.presumed && u.unreported:
		return 0
	}
	return 1
}

// guessed reports whether neither the registration nor a response has said that the rank uses the pool.
func (u *remoteUse) guessed() bool { return u.presumed && u.loaded.samples == 0 }

// CreditRemote raises each candidate toward together(i), the value of the prefix that its own cache and its
// pool hold. Call it once, after AssumePrevious: both stand for the same tokens, so the larger one counts.
func CreditRemote(p *Prompt, candidates []Candidate, together func(i int) int) {
	var bestOwn, best int
	var context float64
	for i := range candidates {
		c := &candidates[i]
		own := c.Cached - int(c.assumed)
		c.remote = int32(c.Load.pool.share() * float64(max(together(i)-own, 0)))
		c.assumed = max(c.assumed, c.remote)
		c.Cached = own + int(c.assumed)
		bestOwn = max(bestOwn, own)
		best = max(best, own+int(c.remote))
		context += float64(c.Load.context)
	}
	p.spill = spill{
		share:        float64(best-bestOwn) / float64(max(best, 1)),
		usualContext: context/float64(len(candidates)) + float64(p.Tokens+1),
	}
}

// spill describes a prompt whose best hit is partly in a pool alone. The devices have evicted that part,
// so their memory is scarce, and its load waits for memory and for the loads before it. The clock shows
// neither wait. Such a prompt has little affinity to lose by avoiding them.
type spill struct {
	share        float64 // of that hit; 0 = it is on some rank
	usualContext float64 // of a candidate that takes the prompt
}

// wait returns the seconds that the prompt is expected to wait for those causes, if a response takes duration seconds.
func (s spill) wait(k *Load, token, duration float64) float64 {
	memory := memoryWaitWeight * duration * float64(k.context) / s.usualContext
	loads := loadWaitWeight * token * float64(k.queued)
	return s.share * (memory + loads)
}

// remoteHitUnknown reports whether the candidate has a credit that its responses have not always confirmed.
func (c *Candidate) remoteHitUnknown() bool {
	use := &c.Load.pool
	return c.remote > Stride && (use.guessed() || use.share() < reliableShare)
}

// noteRemote records what is believed about the chosen candidate. For a prediction on a conversation's
// own rank, it does not matter which tier its confirmed hits came from.
func (b *Booking) noteRemote(p *Prompt, c *Candidate) {
	t := &b.remoteTest
	t.credited = c.Load.pool.share() >= 0.5
	b.RemoteTrusted = t.credited && !c.Load.pool.guessed()
	t.home = c.ID == p.Previous.Rank || c.ID == p.Home
	b.LoadsRemote = t.credited || t.home && c.Load.SilentTier()
}

// remoteTest is the part of a prompt that the rank can have cached only through its pool.
type remoteTest struct {
	from, to int  // tokens; to is 0 if the response shows nothing
	credited bool // the rank has most of its credit
	home     bool // the rank served the conversation, so a tier of its own may hold that part silently
	reliable bool // the scores can be compared with the response
	doubted  bool // they may be too high
	settled  bool // the response has stated its hit
}

// ExpectRemote lets the response show whether the rank loads from its pool. The index has scored its own
// cache at own tokens, and the pool at pooled. Reliable says that neither is marked. It changes only the booking.
func (b *Booking) ExpectRemote(p *Prompt, own, pooled int, reliable bool) {
	if b.remoteTest.credited && pooled >= b.proof {
		b.proof = 0 // the pool would explain that hit
	}
	own = max(own, b.Credited)
	// Engines skip short loads, and some drop the last block of a hit.
	if pooled-own > 2*max(Stride, p.BlockSize) {
		b.remoteTest.from = own
		b.remoteTest.to = pooled
		b.remoteTest.reliable = reliable
	}
}

// DoubtRemote says whether the index doubts that the scores of ExpectRemote are still as high.
func (b *Booking) DoubtRemote(doubted bool) { b.remoteTest.doubted = doubted }

// reportRemote takes the engine's count of the request's cached tokens.
func (b *Booking) reportRemote(cached int) {
	t := &b.remoteTest
	if !t.reliable {
		return
	}
	t.settled = true
	loaded := min(max(float64(cached-t.from)/float64(t.to-t.from), 0), 1)
	use := &b.load.pool
	run := &use.away
	if t.home {
		run = &use.atHome
	} else if loaded >= reliableShare {
		use.atHome = missRun{hasLoaded: true}
	}
	responses := run.add(loaded, t.doubted && !use.guessed())
	if t.home && loaded >= 0.5 {
		return
	}
	for range responses {
		use.loaded.add(loaded, remoteMemory)
	}
}

func (b *Booking) finishRemoteTest() {
	if b.remoteTest.to > 0 {
		b.load.pool.unreported = !b.remoteTest.settled
	}
}
