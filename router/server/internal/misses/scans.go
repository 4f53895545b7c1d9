package misses

import "math"

// scans sums what frequentBlocks.scan has found, in blocks. Each scan counts for all the queries that it stands for,
// because their rate varies.
type scans struct {
	Missed      float64 `msgpack:"missed"`
	Frequent    float64 `msgpack:"frequent"`
	AfterChange float64 `msgpack:"after_change"` // from each prompt's first frequent block to its end

	// The products of a scan's two counts, which give the variance of their ratio.
	MissedSquares   float64 `msgpack:"missed_squares"`
	FrequentSquares float64 `msgpack:"frequent_squares"`
	Products        float64 `msgpack:"products"`
}

// oneScan describes a scan that was made for one in every so many queries.
func oneScan(every uint32, missed, frequent, afterChange uint64) scans {
	weight, m, f := float64(every), float64(missed), float64(frequent)
	spread := weight * (weight - 1)
	return scans{
		Missed:          weight * m,
		Frequent:        weight * f,
		AfterChange:     weight * float64(afterChange),
		MissedSquares:   spread * m * m,
		FrequentSquares: spread * f * f,
		Products:        spread * m * f,
	}
}

func (s *scans) add(o *scans) {
	s.Missed += o.Missed
	s.Frequent += o.Frequent
	s.AfterChange += o.AfterChange
	s.MissedSquares += o.MissedSquares
	s.FrequentSquares += o.FrequentSquares
	s.Products += o.Products
}

// frequentShare returns the share of the missed blocks that were frequent, and two standard deviations of it.
func (s *scans) frequentShare() (share, margin float64) {
	share = ratio(s.Frequent, s.Missed)
	variance := s.FrequentSquares - 2*share*s.Products + share*share*s.MissedSquares
	return share, 2 * ratio(math.Sqrt(max(variance, 0)), s.Missed)
}
