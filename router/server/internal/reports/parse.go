package reports

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// maxCount keeps every sum of counts far from overflow.
const maxCount = 1 << 40

// Parse decodes and validates a report. It stops at the first limit that the body exceeds, whereas
// encoding/json would first allocate every row. It ignores unknown fields.
func Parse(body []byte) (*api.RouterReport, error) {
	r := &api.RouterReport{}
	p := parser{wire.NewJSON(body)}
	if err := p.object(func(key []byte) error { return p.reportField(r, key) }); err != nil {
		return nil, err
	}
	switch {
	case r.Name == "" || r.Number == 0:
		return nil, errors.New("name and number are required")
	case r.Clients.Failed+r.Clients.Rejected > r.Clients.Requests || r.Clients.Unscored > r.Clients.Routed:
		return nil, errors.New("failed and rejected requests exceed the clients' requests, or unscored ones the routed")
	case uint64(r.RanksOut)+uint64(r.RanksDrained) > uint64(r.Ranks):
		return nil, fmt.Errorf("%d ranks out and %d drained exceed the %d ranks", r.RanksOut, r.RanksDrained, r.Ranks)
	}
	return r, errors.Join(checkCounts(&r.Counts), p.End())
}

func checkCounts(c *api.Counts) error {
	predicted := max(c.PredictedTokens, c.BestTokens)
	reported := max(c.ReportedTokens, c.ReportedPredictedTokens)
	if c.Errors > c.Requests || predicted > c.PromptTokens || reported > c.ReportedPromptTokens {
		return errors.New("errors exceed requests, or cached tokens exceed prompt tokens")
	}
	return nil
}

type parser struct{ *wire.JSON }

// object skips null values, and adds the field's name to an error.
func (p parser) object(field func(key []byte) error) error {
	return p.Object(func(key []byte) error {
		if p.Null() {
			return nil
		}
		if err := field(key); err != nil {
			return fmt.Errorf("%.40q: %w", key, err)
		}
		return nil
	})
}

func (p parser) reportField(r *api.RouterReport, key []byte) (err error) {
	switch string(key) {
	case "name":
		r.Name, err = p.text(api.MaxReportText)
	case "kind":
		r.Kind, err = p.text(api.MaxReportText)
	case "routing_group":
		r.Group, err = p.text(api.MaxReportID)
	case "version":
		r.Version, err = p.text(api.MaxReportText)
	case "boot":
		r.Boot, err = p.Uint(math.MaxUint64)
	case "number":
		r.Number, err = p.Uint(math.MaxUint64)
	case "final":
		r.Final, err = p.Bool()
	case "standby":
		r.Standby, err = p.Bool()
	case "ranks":
		r.Ranks, err = p.uint32()
	case "ranks_out":
		r.RanksOut, err = p.uint32()
	case "ranks_drained":
		r.RanksDrained, err = p.uint32()
	case "clients":
		err = p.object(func(key []byte) error { return p.clientsField(&r.Clients, key) })
	case "secret_faults":
		err = p.object(func(key []byte) error { return p.secretsField(&r.Secrets, key) })
	case "deployments":
		err = p.Array(func() error { return p.deployment(r) })
	case "models":
		err = p.Array(func() error { return p.model(r) })
	case "queues":
		err = p.Array(func() error { return p.queue(r) })
	case "engines":
		err = p.Array(func() error { return p.engine(r) })
	default:
		err = p.countsField(&r.Counts, key)
	}
	return err
}

func (p parser) clientsField(c *api.Clients, key []byte) (err error) {
	switch string(key) {
	case "requests":
		c.Requests, err = p.Uint(maxCount)
	case "failed":
		c.Failed, err = p.Uint(maxCount)
	case "rejected":
		c.Rejected, err = p.Uint(maxCount)
	case "routed":
		c.Routed, err = p.Uint(maxCount)
	case "unscored":
		c.Unscored, err = p.Uint(maxCount)
	case "routing_micros":
		c.RoutingMicros, err = p.Uint(maxCount)
	case "unannounced_hits":
		c.UnannouncedHits, err = p.Uint(maxCount)
	case "unannounced_tokens":
		c.UnannouncedTokens, err = p.Uint(maxCount)
	case "last_failure":
		c.LastFailure, err = p.text(api.MaxReportText)
	case "last_rejection":
		c.LastRejection, err = p.text(api.MaxReportText)
	case "models_without_workers":
		c.ModelsWithoutWorkers, err = p.text(api.MaxReportText)
	case "dynamo_fault":
		c.DynamoFault, err = p.text(api.MaxReportID)
	case "history_rewritten":
		c.HistoryRewritten, err = p.text(api.MaxReportText)
	case "route_without_scores":
		c.RouteWithoutScores, err = p.text(api.MaxReportText)
	default:
		err = p.Skip()
	}
	return err
}

func (p parser) secretsField(s *api.SecretFaults, key []byte) (err error) {
	switch string(key) {
	case "invalid":
		s.Invalid, err = p.text(api.MaxReportReason)
	case "expiring":
		s.Expiring, err = p.text(api.MaxReportReason)
	case "expired":
		s.Expired, err = p.text(api.MaxReportReason)
	default:
		err = p.Skip()
	}
	return err
}

func (p parser) engine(r *api.RouterReport) error {
	if len(r.Engines) == api.MaxReportEngines {
		return fmt.Errorf("more than %d rows", api.MaxReportEngines)
	}
	var e api.EngineReport
	err := p.object(func(key []byte) (err error) {
		switch string(key) {
		case "instance_id":
			e.Instance, err = p.text(api.MaxReportID)
		case "rank":
			e.Rank, err = p.uint32()
		case "out":
			e.Out, err = p.text(api.MaxReportText)
		case "out_detail":
			e.OutDetail, err = p.text(api.MaxReportText)
		case "doubt":
			e.Doubt, err = p.text(api.MaxReportText)
		case "unindexed_reason":
			e.UnindexedReason, err = p.text(api.MaxReportReason)
		case "gradual":
			e.Gradual, err = p.Bool()
		case "conversations":
			e.Conversations, err = p.uint32()
		case "pull_source":
			e.PullSource, err = p.Bool()
		case "unindexed":
			e.Unindexed, err = p.Bool()
		default:
			err = p.countsField(&e.Counts, key)
		}
		return err
	})
	if err != nil {
		return err
	}
	if e.Instance == "" {
		return errors.New("instance_id is required")
	}
	r.Engines = append(r.Engines, e)
	return checkCounts(&e.Counts)
}

func (p parser) model(r *api.RouterReport) error {
	if len(r.Models) == api.MaxReportModels {
		return fmt.Errorf("more than %d models", api.MaxReportModels)
	}
	var m api.ModelReport
	err := p.object(func(key []byte) (err error) {
		switch string(key) {
		case "model_name":
			m.Model, err = p.text(api.MaxReportID)
		case "prompt_tokens":
			m.PromptTokens, err = p.Uint(maxCount)
		case "other_worker_tokens":
			m.OtherWorkerTokens, err = p.Uint(maxCount)
		case "pulled_tokens":
			m.PulledTokens, err = p.Uint(maxCount)
		case "unscored_tokens":
			m.UnscoredTokens, err = p.Uint(maxCount)
		case "reported_prompt_tokens":
			m.ReportedPromptTokens, err = p.Uint(maxCount)
		case "unpredicted_tokens":
			m.UnpredictedTokens, err = p.Uint(maxCount)
		default:
			err = p.Skip()
		}
		return err
	})
	switch {
	case err != nil:
		return err
	case m.Model == "":
		return errors.New("model_name is required")
	case m.OtherWorkerTokens+m.UnscoredTokens > m.PromptTokens:
		return errors.New("the tokens of other workers and those without scores exceed the prompt tokens")
	}
	r.Models = append(r.Models, m)
	return nil
}

func (p parser) deployment(r *api.RouterReport) error {
	if len(r.Deployments) == api.MaxReportDeployments {
		return fmt.Errorf("more than %d deployments", api.MaxReportDeployments)
	}
	var d api.DeploymentReport
	err := p.object(func(key []byte) (err error) {
		switch string(key) {
		case "name":
			d.Name, err = p.text(api.MaxReportText)
		case "choice":
			d.Choice, err = p.text(api.MaxReportText)
		case "served_by":
			d.ServedBy, err = p.text(api.MaxReportText)
		case "fallback":
			d.Fallback, err = p.text(api.MaxReportText)
		case "unverified":
			d.Unverified, err = p.text(api.MaxReportID)
		case "unconfirmed":
			d.Unconfirmed, err = p.text(api.MaxReportID)
		case "fallback_fault":
			d.FallbackFault, err = p.text(api.MaxReportID)
		case "failure":
			d.Failure, err = p.text(api.MaxReportID)
		case "role":
			d.Role, err = p.text(api.MaxReportText)
		case "started_as_shadow":
			d.StartedAsShadow, err = p.Bool()
		case "last_served_age_ms":
			d.LastServedAgeMs = new(uint64)
			*d.LastServedAgeMs, err = p.Uint(math.MaxInt64 / uint64(time.Millisecond))
		case "dependent":
			d.Dependent, err = p.Bool()
		default:
			err = p.Skip()
		}
		return err
	})
	if err == nil && d.Name == "" {
		return errors.New("name is required")
	}
	r.Deployments = append(r.Deployments, d)
	return err
}

func (p parser) countsField(c *api.Counts, key []byte) (err error) {
	switch string(key) {
	case "requests":
		c.Requests, err = p.Uint(maxCount)
	case "errors":
		c.Errors, err = p.Uint(maxCount)
	case "in_flight":
		c.InFlight, err = p.Uint(maxCount)
	case "prompt_tokens":
		c.PromptTokens, err = p.Uint(maxCount)
	case "predicted_cached_tokens":
		c.PredictedTokens, err = p.Uint(maxCount)
	case "reported_prompt_tokens":
		c.ReportedPromptTokens, err = p.Uint(maxCount)
	case "reported_cached_tokens":
		c.ReportedTokens, err = p.Uint(maxCount)
	case "best_cached_tokens":
		c.BestTokens, err = p.Uint(maxCount)
	case "reported_predicted_tokens":
		c.ReportedPredictedTokens, err = p.Uint(maxCount)
	case "first_tokens":
		c.FirstTokens = make([]uint32, 0, api.FirstTokenBuckets)
		err = p.Array(func() error {
			if len(c.FirstTokens) == api.FirstTokenBuckets {
				return fmt.Errorf("more than %d buckets", api.FirstTokenBuckets)
			}
			n, err := p.uint32()
			c.FirstTokens = append(c.FirstTokens, n)
			return err
		})
	default:
		err = p.Skip()
	}
	return err
}

func (p parser) uint32() (uint32, error) {
	n, err := p.Uint(math.MaxUint32)
	return uint32(n), err
}

func (p parser) text(limit int) (string, error) {
	s, err := p.String()
	if err == nil && len(s) > limit {
		return "", fmt.Errorf("%d bytes exceed the limit of %d", len(s), limit)
	}
	return s, err
}
