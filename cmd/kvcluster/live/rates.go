package live

// rates holds the increase per second of a stream's counters.
type rates struct{ events, batches float64 }

func (w Worker) key() string { return w.Instance + "/" + w.Rank }

// streamRates returns the rates of the streams that both snapshots know, by Worker.key.
func streamRates(prev, now *Snapshot) map[string]rates {
	if prev == nil {
		return nil
	}
	before := map[string]Worker{}
	for _, w := range prev.Workers {
		before[w.key()] = w
	}
	seconds := now.At.Sub(prev.At).Seconds()
	all := map[string]rates{}
	for _, w := range now.Workers {
		b, listed := before[w.key()]
		if !listed || b.State == unknown {
			continue
		}
		if w.Node != b.Node || w.Events < b.Events || w.Batches < b.Batches { // its counters have begun anew
			b = Worker{}
		}
		all[w.key()] = rates{float64(w.Events-b.Events) / seconds, float64(w.Batches-b.Batches) / seconds}
	}
	return all
}

// totalRates sums the streams' rates. The sum of their counters would fall when one moves or leaves.
func totalRates(prev, now *Snapshot) (total rates) {
	for _, r := range streamRates(prev, now) {
		total.events += r.events
		total.batches += r.batches
	}
	return total
}
