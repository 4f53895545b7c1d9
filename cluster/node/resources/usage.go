package resources

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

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
