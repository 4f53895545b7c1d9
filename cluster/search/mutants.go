package search

// Break disables the named safety rule, so that mutation tests can show that the cluster simulation
// detects the violation. It must not be used in production. It returns false for an unknown name.
func (c *Config) Break(rule string) bool {
	b := &c.broken
	field := map[string]*bool{
		"leaseFirst": &b.leaseFirst,
		"unreadable": &b.unreadable,
		"lateMark":   &b.lateMark,
		"anyOwner":   &b.anyOwner,
		"otherBoot":  &b.otherBoot,
		"oldView":    &b.oldView,
		"behind":     &b.behind,
		"noLease":    &b.noLease,
		"whole":      &b.whole,
	}[rule]
	if field != nil {
		*field = true
	}
	return field != nil
}
