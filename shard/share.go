package shard

// Balance returns the fullest member's load over its weighted share; 1 is even. It returns 0 if the members hold
// no replicas. weights has one entry per partition; nil = all equal.
func (p Placement) Balance(weights []float64, members []Member) (most float64) {
	load, total, shares := map[string]float64{}, 0.0, 0.0
	for _, m := range members {
		load[m.Name] = 0
		shares += m.weight()
	}
	for part, owners := range p.Owners {
		w := 1.0
		if weights != nil {
			w = weights[part]
		}
		for _, o := range owners {
			if _, ok := load[o]; ok {
				load[o] += w
				total += w
			}
		}
	}
	if total == 0 {
		return 0
	}
	for _, m := range members {
		most = max(most, load[m.Name]/m.weight()*shares/total)
	}
	return most
}
