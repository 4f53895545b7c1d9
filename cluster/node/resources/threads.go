package resources

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	sampleInterval = 250 * time.Millisecond
	// holdSamples is how long a limit lasts before more threads are tried.
	holdSamples = 40
	// notable is the least mean number of waiting threads, and of queries in progress. It is above the wake-up delays
	// of a process that has the machine to itself.
	notable = 0.25
)

// threadSample has the mean numbers of threads and queries in one interval.
type threadSample struct {
	running float64
	waiting float64 // for a core
	queries float64 // in progress
}

// threadLimiter is the pure rule.
type threadLimiter struct {
	hold int // the samples until the next trial
}

// next returns the number of threads for the next interval. The caller bounds it by the configured number.
func (l *threadLimiter) next(threads int, s threadSample) int {
	enough := max(1, int(math.Round(2*s.running)))
	switch {
	case l.hold > 1: // fewer threads may get less CPU, which must not lower the limit again
		l.hold--
		return max(threads, enough)
	case l.hold == 0 && s.queries > notable && s.waiting > max(s.running, notable):
		l.hold = holdSamples
		return min(threads, enough)
	default:
		l.hold = 0
		return 2 * threads
	}
}

// configuredThreads is GOMAXPROCS before the current limit, or 0 without one.
var configuredThreads atomic.Int64

// ConfiguredThreads returns GOMAXPROCS as the environment or the container's limit sets it.
func ConfiguredThreads() int {
	return max(int(configuredThreads.Load()), runtime.GOMAXPROCS(0))
}

// adapting keeps several nodes in one process from undoing each other's limits.
var adapting sync.Mutex

// AdaptThreads fits GOMAXPROCS to the CPU that the process gets, until ctx ends. queryTime returns the total duration of
// all queries so far.
//
// Under a quota or beside busy neighbors, surplus threads wait in the kernel. It knows no priorities among them, so
// events and heartbeats wait as long as queries do, and the query gate sees idle threads and admits everything.
// Threads that look for work also use up the little CPU. With fewer threads, the work waits in Go's scheduler again.
//
// The evidence is that the kernel counts long waits of the threads for a core, while the node serves queries. One that is
// busy with other work alone keeps its threads, because it may get more CPU with them. A limit leaves about twice the
// CPU that the process used. It lapses by itself, and only a measurement with more threads renews it.
func AdaptThreads(ctx context.Context, log *slog.Logger, queryTime func() time.Duration) {
	if !adapting.TryLock() {
		return
	}
	defer adapting.Unlock()
	defer liftThreadLimit()
	var rule threadLimiter
	var before threadTimes
	var report sync.Once
	for tick := time.Tick(sampleInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		queried := queryTime()
		idle := queried == before.queried && configuredThreads.Load() == 0
		if idle || ConfiguredThreads() == 1 { // reading all threads' times would double an idle node's CPU
			rule = threadLimiter{}
			before = threadTimes{queried: queried}
			continue
		}
		now, err := readThreadTimes()
		now.queried = queried
		if err != nil {
			liftThreadLimit()
			report.Do(func() {
				log.Info("the number of threads cannot follow the CPU that this node gets", "error", err)
			})
			before = threadTimes{queried: queried}
			continue // it may only lack file descriptors
		}
		if s, ok := now.since(before); ok {
			setThreads(rule.next(runtime.GOMAXPROCS(0), s))
		}
		before = now
	}
}

func setThreads(threads int) {
	most := ConfiguredThreads()
	if threads >= most {
		liftThreadLimit()
		return
	}
	configuredThreads.Store(int64(most))
	runtime.GOMAXPROCS(threads)
}

// liftThreadLimit ends a limit. Unless the environment has set their number, the threads then follow the container's limit again.
func liftThreadLimit() {
	most := int(configuredThreads.Load())
	switch {
	case most == 0:
	case os.Getenv("GOMAXPROCS") == "":
		runtime.SetDefaultGOMAXPROCS()
	default:
		runtime.GOMAXPROCS(most)
	}
	configuredThreads.Store(0)
}

const taskDirectory = "/proc/self/task"

// threadTimes sums the times of the process's threads. The kernel counts throttling by a quota as waiting.
type threadTimes struct {
	at          time.Time
	ran, waited time.Duration
	queried     time.Duration
}

// since fails for the first reading, and if a thread has exited and taken its times along.
func (u threadTimes) since(before threadTimes) (_ threadSample, ok bool) {
	elapsed := float64(u.at.Sub(before.at))
	s := threadSample{
		running: float64(u.ran-before.ran) / elapsed,
		waiting: float64(u.waited-before.waited) / elapsed,
		queries: float64(u.queried-before.queried) / elapsed,
	}
	return s, !before.at.IsZero() && s.running >= 0 && s.waiting >= 0
}

func readThreadTimes() (threadTimes, error) {
	u := threadTimes{at: time.Now()}
	tasks, err := os.ReadDir(taskDirectory)
	if err != nil {
		return u, err
	}
	for _, task := range tasks {
		err = u.add(taskDirectory + "/" + task.Name() + "/schedstat") // it fails if the thread has exited
	}
	if u.ran == 0 {
		return u, cmp.Or(err, errors.New("the kernel keeps no scheduler statistics"))
	}
	return u, nil
}

// add reads one thread's file, with half the system calls of os.ReadFile.
func (u *threadTimes) add(path string) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	var text [64]byte
	n, err := unix.Read(fd, text[:])
	if err != nil {
		return &os.PathError{Op: "read", Path: path, Err: err}
	}
	var ran, waited time.Duration
	_, err = fmt.Sscan(string(text[:n]), &ran, &waited)
	u.ran += ran
	u.waited += waited
	return err
}
