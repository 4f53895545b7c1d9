package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// Sockets are the publishers through which one cluster receives a tape.
type Sockets struct {
	Tape       *Tape
	Network    *zmq.Network
	Publishers []transport.Publisher
}

// Open binds a publisher for each of the tape's engines.
func (t *Tape) Open() (*Sockets, error) {
	network, err := zmq.New(zmq.Config{})
	if err != nil {
		return nil, err
	}
	s := &Sockets{Tape: t, Network: network}
	for i := range t.Engines {
		p, err := network.NewPublisher(t.Engines[i].Socket)
		if err != nil {
			return nil, errors.Join(err, s.Close())
		}
		s.Publishers = append(s.Publishers, p)
	}
	return s, nil
}

// Close closes the publishers and their network.
func (s *Sockets) Close() error {
	var errs []error
	for _, p := range s.Publishers {
		errs = append(errs, p.Close())
	}
	return errors.Join(append(errs, s.Network.Close())...)
}

// Play publishes batches at up to rate blocks per second; 0 = unlimited.
func (s *Sockets) Play(ctx context.Context, rate float64, batches []Batch) error {
	start, blocks := time.Now(), uint64(0)
	for i := range batches {
		b := &batches[i]
		if err := s.Publishers[b.Engine].Publish(b.topic, b.Seq, b.payload); err != nil {
			return fmt.Errorf("engine %d: %w", b.Engine, err)
		}
		blocks += b.Stored + b.Removed
		if i%16 != 0 {
			continue
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if rate == 0 {
			continue
		}
		if ahead := time.Until(start.Add(time.Duration(float64(blocks) / rate * float64(time.Second)))); ahead > time.Millisecond {
			if err := transport.Sleep(ctx, ahead); err != nil {
				return err
			}
		}
	}
	return nil
}
