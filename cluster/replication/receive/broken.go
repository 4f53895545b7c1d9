package receive

// Break disables the named protocol rule (see mutant), so that a cluster simulation can verify that it
// detects the omission. It reports false for an unknown name. Do not use it in production.
func (c *Config) Break(rule string) bool {
	b := &c.broken
	field := map[string]*bool{
		"closedFrame":  &b.closedFrame,
		"oldTenure":    &b.oldEpoch,
		"earlyAck":     &b.earlyAck,
		"lateDump":     &b.lateDump,
		"keepCopies":   &b.keepReplicas,
		"earlyResume":  &b.earlyResume,
		"noMark":       &b.noMark,
		"earlyOpen":    &b.earlyOpen,
		"openFaulty":   &b.openFaulty,
		"reopen":       &b.reopen,
		"adoptNoWait":  &b.adoptNoWait,
		"fencedOpen":   &b.fencedOpen,
		"purgeNoWait":  &b.purgeNoWait,
		"forgetBroken": &b.forgetBroken,

		"cursorForKept": &b.cursorForKept,
	}[rule]
	if field != nil {
		*field = true
	}
	return field != nil
}
