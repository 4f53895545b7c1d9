package catalog

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// ErrEndpoint is wrapped by every error of CheckEndpoint.
var ErrEndpoint = errors.New("invalid ZMQ endpoint")

// Binds reports whether the ingest node binds the endpoint and the engines connect to it. This is the case
// for the TCP host *.
func Binds(endpoint string) bool { return strings.HasPrefix(endpoint, "tcp://*:") }

// CheckEndpoint checks the syntax of a ZeroMQ endpoint. A tcp endpoint needs a host, with IPv6 in brackets,
// and a 16-bit port; host * and port 0 are valid. ipc and inproc accept any non-empty address. The error
// messages are part of the HTTP contract.
func CheckEndpoint(endpoint string) error {
	if reason := endpointProblem(endpoint); reason != "" {
		return fmt.Errorf("%w `%s`: %s", ErrEndpoint, endpoint, reason)
	}
	return nil
}

func endpointProblem(endpoint string) string {
	scheme, addr, ok := strings.Cut(endpoint, "://")
	switch {
	case !ok:
		return "missing scheme"
	case addr == "":
		return "missing address"
	case scheme == "ipc" || scheme == "inproc":
		return ""
	case scheme != "tcp":
		return fmt.Sprintf("unsupported scheme `%s`", scheme)
	}
	host, port := "", ""
	if strings.HasPrefix(addr, "[") {
		end := strings.IndexByte(addr, ']')
		if end < 0 {
			return "missing closing `]`"
		}
		host = addr[1:end]
		rest := addr[end+1:]
		if !strings.HasPrefix(rest, ":") {
			return "missing TCP port"
		}
		port = rest[1:]
	} else {
		if strings.Count(addr, ":") != 1 {
			return "missing TCP port"
		}
		host, port, _ = strings.Cut(addr, ":")
	}
	if host == "" {
		return "missing TCP host"
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Sprintf("invalid TCP port: %q is not a number from 0 to 65535", port)
	}
	return ""
}

// DynamoWorkerID returns the number by which Dynamo knows a worker. Its name is that number in decimal. If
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
