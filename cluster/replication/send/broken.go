package send

// Break disables the named protocol rule, so that the cluster simulation can show that it detects the
// violation. It returns false for an unknown name. It is for tests only.
func (c *Config) Break(rule string) bool {
	b := &c.broken
	field := map[string]*bool{
		"noHold":     &b.noHold,
		"uncounted":  &b.uncounted,
		"noClear":    &b.noClear,
		"sendClosed": &b.sendClosed,
		"early":      &b.early,
		"keepOpen":   &b.keepOpen,
		"openFirst":  &b.openFirst,
		"earlyDump":  &b.earlyDump,
		"beside":     &b.beside,
		"localLate":  &b.localLate,
		"anyLabel":   &b.anyAppliedPosition,
	}[rule]
	if field != nil {
		*field = true
	}
	return field != nil
}
