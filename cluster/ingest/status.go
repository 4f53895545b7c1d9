package ingest

import "github.com/kvcluster/kvcluster/cluster/ingest/status"

// The status of sources and ranks. Package status documents these types and values.
type (
	State          = status.State
	ReplayEnd      = status.ReplayEnd
	Result         = status.Result
	SourceCounters = status.SourceCounters
	RankCounters   = status.RankCounters
	RankStatus     = status.RankStatus
	SourceStatus   = status.SourceStatus
)

// The values of State, ReplayEnd and Result.
const (
	Pending            = status.Pending
	Buffering          = status.Buffering
	CatchingUp         = status.CatchingUp
	Active             = status.Active
	Paused             = status.Paused
	Failed             = status.Failed
	ReplaySilent       = status.ReplaySilent
	ReplayEmpty        = status.ReplayEmpty
	ReplayStartedLate  = status.ReplayStartedLate
	ReplayHole         = status.ReplayHole
	ReplayEndedEarly   = status.ReplayEndedEarly
	ReplayOtherContent = status.ReplayOtherContent
	ReplayUnreachable  = status.ReplayUnreachable
	NumReplayEnds      = status.NumReplayEnds
	Applied            = status.Applied
	Orphaned           = status.Orphaned
	UnknownBlock       = status.UnknownBlock
	Rejected           = status.Rejected
	Refused            = status.Refused
	OtherGroup         = status.OtherGroup
	WrongBlockSize     = status.WrongBlockSize
	NumResults         = status.NumResults
)
