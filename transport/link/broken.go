package link

// Break disables the named protocol rule, so that the cluster simulation can show that it detects the
// violation. It returns false for an unknown name. It is for tests only.
func (c *Config) Break(rule string) bool {
	b := &c.broken
	field := map[string]*bool{
		"duplicates":  &b.duplicates,
		"earlyAck":    &b.earlyAck,
		"ignoreBoot":  &b.ignoreBoot,
		"noResend":    &b.noResend,
		"mixSessions": &b.mixSessions,
		"ownClock":    &b.ownClock,
	}[rule]
	if field != nil {
		*field = true
	}
	return field != nil
}
