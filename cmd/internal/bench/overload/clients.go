package main

import "errors"

const (
	patientClients, patientTokens = 64, 256_000
	minScoredBesidePatient        = 0.9
	busyLoops                     = 4
)

// besidePatientClients sends a router's queries at a quarter of the capacity, while other clients fill the nodes.
func besidePatientClients(p *peak) error {
	if err := p.findCapacity(); err != nil {
		return err
	}
	p.Note("%d patient clients", patientClients)
	stopProfile := p.profileFirst()
	stop := p.StartPatientClients(patientClients, patientTokens)
	phase, err := p.exceed(p.Capacity / 4)
	served, failed := stop()
	d := phase.Demand()
	scored := d.Share(d.Complete + d.Marked)
	p.result.add("scored", scored >= minScoredBesidePatient && served > 0, "%.1f %% of the router's queries, and %.1f %% complete; %d of %d patient ones",
		100*scored, 100*d.Share(d.Complete), served, served+failed)
	return errors.Join(err, stopProfile())
}

// probeInSurge requires that a kubelet would leave every node in its Service.
func probeInSurge(p *peak) error {
	if err := p.findCapacity(); err != nil {
		return err
	}
	stopLoops := p.StartBusyLoops(busyLoops)
	stopProfile := p.profileFirst()
	stopProbes := p.StartProbes()
	_, err := p.exceed(p.Surge * p.Capacity)
	for i, probes := range stopProbes() {
		p.result.add("probes", probes.Total > 0 && probes.MostInARow < 2, "%s: %d of %d failed, at most %d in a row",
			nodeName(i), probes.Failed, probes.Total, probes.MostInARow)
	}
	p.demand(idleDemand, staleBound)
	return errors.Join(err, stopLoops(), stopProfile())
}
