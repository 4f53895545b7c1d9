package policy

// A remote prefix is a part of a prompt that a rank does not hold, but can load from elsewhere instead of computing
// it. The index reports what the source holds, but not whether an engine really loads from there. So the credit for a
// remote prefix is worth the share of such prefixes that the rank's responses have reported as cached. Before the
// first such report, the registration is believed. This file learns the share for a pool, and peer.go for peers.
//
// A source may have evicted a block that the index still reports, so a miss need not be the rank's fault. Where there
// is a sign of such evictions, only a run of misses counts against the rank.

// remoteKind is a kind of source from which a rank can load a prefix.
type remoteKind uint8

const (
	fromPool remoteKind = iota // the rank's pool (pool.go)
	fromPeer                   // another rank's host memory (peer.go)
)

const (
	// remoteMemory is the number of responses that remoteUse.loaded averages over.
	remoteMemory = 4
	// Normally one miss counts against a rank. Each of two signs of an eviction multiplies the required run of
	// misses by missesPerSign. One sign is that the rank has loaded before. The other is that the index doubts the
	// score, and the rank's use of the source is more than a guess.
	missesPerSign = 4
	// If a rank has loaded at least reliableShare of its remote prefixes, such a request is used as a speed
	// sample, like one that hits in host memory. A slow source then makes moves to that rank more expensive.
	reliableShare = 0.9
	// The weights of spill.wait were tuned on seeds 101 to 103 of pool-coding, with a fast and a slow pool.
	memoryWaitWeight = 4
	loadWaitWeight   = 3
)

// remoteUse is what is known about a rank's use of its pool.
type remoteUse struct {
	presumed   bool    // the rank's registration does not name the source
	unreported bool    // the last response that could have shown a load stated no cached tokens
	loaded     average // the share of the remote prefixes that the rank's responses reported as cached
	// Misses are tracked separately for conversations that the rank served before, and for other requests. A hit
	// at a conversation's home may come from a silent tier, so it does not excuse a miss of another request.
	atHome, away missRun
}

// missRun tracks the latest misses of remote prefixes for one kind of request.
type missRun struct {
	hasLoaded bool
	misses    int // in a row
}

// add takes the share of a remote prefix that a response reported as cached, and returns how many responses the
// sample counts for. A miss counts for none while evictions may explain the run of misses. Once the run is too
// long for that, the miss counts for the whole required run.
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

// share returns the part of a remote prefix that the rank is credited with. A rank that is only presumed to use
// the source, and that reports no cached tokens, gets no credit: no response could ever refute the presumption.
func (u *remoteUse) share() float64 {
	switch {
	case u.loaded.samples > 0:
		return u.loaded.value
	case u.presumed && u.unreported:
		return 0
	}
	return 1
}

// guessed reports whether neither the registration nor a response has said that the rank uses the source.
func (u *remoteUse) guessed() bool { return u.presumed && u.loaded.samples == 0 }

// CreditPool credits the candidates with the prefixes in their pools. The function together returns the value of the
// prefix that candidate i holds together with its pool.
//
// Call CreditPool after AssumePrevious. An assumed hit and a remote prefix stand for the same tokens, so only the larger
// one counts.
func CreditPool(p *Prompt, candidates []Candidate, together func(i int) int) {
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

// spill describes a prompt whose best hit is partly remote for every candidate.
//
// If every device has evicted that part, device memory is scarce. The load then waits for free memory and for the
// loads before it, and the backlog shows neither wait. Such a prompt has little cache affinity to lose, so it is
// steered to the ranks with the least context and the fewest queued tokens.
type spill struct {
	share        float64 // the remote part of the best hit; 0 = some rank holds all of that hit
	usualContext float64 // the mean context of a candidate, plus this prompt
}

// wait returns the seconds that the prompt is expected to wait on a rank for memory and for earlier loads, if a
// response takes duration seconds.
func (s spill) wait(k *Load, token, duration float64) float64 {
	memory := memoryWaitWeight * duration * float64(k.context) / s.usualContext
	loads := loadWaitWeight * token * float64(k.queued)
	return s.share * (memory + loads)
}

// remoteHitUnknown reports whether the candidate is credited with a remote prefix, although its responses have not
// reliably confirmed such credits. A pull may always miss.
func (c *Candidate) remoteHitUnknown() bool {
	use := &c.Load.pool
	return c.remote > Stride && (c.remoteKind == fromPeer || use.guessed() || use.share() < reliableShare)
}

// noteRemote records whether the chosen candidate is believed to load its remote prefix. A conversation's own rank
// also counts as loading if it has a silent tier, because a prediction does not depend on which tier the hit comes
// from.
func (b *Booking) noteRemote(p *Prompt, c *Candidate) {
	t := &b.remoteTest
	use := &c.Load.pool
	t.credited = use.share() >= 0.5
	b.RemoteTrusted = t.credited && !use.guessed()
	t.home = c.ID == p.Previous.Rank || c.ID == p.Home
	b.LoadsRemote = t.credited || t.home && c.Load.SilentTier()
}

// remoteTest is the part of a prompt that the rank can have cached only by loading it. The response's count of
// cached tokens shows whether the rank did so.
type remoteTest struct {
	from, to int  // token positions; to is 0 if the response can show nothing
	credited bool // the rank gets at least half of the remote prefix as credit
	home     bool // the rank served the conversation, so a silent tier may hold that part
	reliable bool // the scores can be compared with the response
	doubted  bool // the index says that the scores may be too high
	settled  bool // the response has stated its cached tokens
}

// ExpectRemote prepares the booking to learn from the response whether the rank loads its remote prefix. The index
// has scored the rank's own cache at own tokens, and the source at remote tokens. Reliable says that neither score
// is marked. ExpectRemote changes only the booking, so it needs no lock.
func (b *Booking) ExpectRemote(p *Prompt, own, remote int, reliable bool) {
	if b.remoteTest.credited && remote >= b.proof {
		b.proof = 0 // a load would explain that hit as well as a silent tier
	}
	own = max(own, b.Credited)
	// A short remote prefix shows nothing: engines skip short loads, and some drop the last block of a hit.
	if remote-own > 2*max(Stride, p.BlockSize) {
		b.remoteTest.from = own
		b.remoteTest.to = remote
		b.remoteTest.reliable = reliable
	}
}

// DoubtRemote says whether the index warns that the scores of ExpectRemote may be too high.
func (b *Booking) DoubtRemote(doubted bool) { b.remoteTest.doubted = doubted }

// reportRemote takes the engine's count of the request's cached tokens, and updates the share of remote prefixes
// that the rank is believed to load.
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
	if t := &b.remoteTest; t.to > 0 {
		b.load.pool.unreported = !t.settled
	}
}
