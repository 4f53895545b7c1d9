package catalog

import (
	"fmt"
	"strconv"
	"strings"
)

// DynamoWorkerID returns the number by which Dynamo knows an instance. The instance is that number in decimal. If
// one process serves several groups, a slash and any text may follow.
func DynamoWorkerID(worker string) (id uint64, ok bool) {
	number, _, _ := strings.Cut(worker, "/")
	id, err := strconv.ParseUint(number, 10, 64)
	return id, err == nil
}

// IsDynamo reports whether the source is a rank on Dynamo's event plane.
func (s *Source) IsDynamo() bool { return len(s.Ranks) > 0 && s.Ranks[0].DynamoPublisher != 0 }

// checkDynamo checks the Dynamo fields of a registration for a worker, which may be nil.
func (w *worker) checkDynamo(r Registration) error {
	_, numbered := DynamoWorkerID(r.Worker)
	switch dynamo := r.DynamoPublisher != 0; {
	case !dynamo && r.DynamoRecoveryPath != "":
		return fmt.Errorf("%w: dynamo_recovery_path needs dynamo_publisher_id", ErrInvalid)
	case dynamo && (!numbered || Binds(r.Endpoint)):
		return fmt.Errorf("%w: a Dynamo worker needs a numeric instance_id and an endpoint to connect to", ErrInvalid)
	case dynamo && r.ReplayEndpoint+r.DynamoRecoveryPath != "" && (r.DynamoRecoveryPath == "" || !strings.HasPrefix(r.ReplayEndpoint, "tcp://")):
		return fmt.Errorf("%w: a Dynamo worker needs both a tcp:// replay_endpoint and dynamo_recovery_path, or neither", ErrInvalid)
	case w == nil:
		return nil
	}
	for _, other := range w.ranks {
		if other.Endpoint == r.Endpoint && other.DynamoPublisher|r.DynamoPublisher != 0 {
			return conflict("endpoint %s already belongs to a rank of instance %s: each Dynamo rank has its own", r.Endpoint, r.Worker)
		}
	}
	return nil
}
