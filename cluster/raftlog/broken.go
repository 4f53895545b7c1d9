package raftlog

// mutant selects rules of this package to disable. Production leaves it zero.
type mutant struct {
	ownRead bool // ReadIndex returns the local commit index, even on a follower
	noProof bool // the leader serves ReadIndex without confirming its leadership with a quorum
}

// Break disables the named rule, so that a test can check that the cluster simulation detects the fault.
// It is not for production. It returns false for an unknown name.
func (c *Config) Break(rule string) bool {
	b := &c.broken
	field := map[string]*bool{"ownRead": &b.ownRead, "noProof": &b.noProof}[rule]
	if field != nil {
		*field = true
	}
	return field != nil
}
