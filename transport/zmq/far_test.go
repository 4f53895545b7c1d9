//go:build ondemand

package zmq

import (
	"context"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// farPath makes 10.9.0.2 a mirror of 10.9.0.1 at a round trip of 30 ms. Swapping the addresses keeps all checksums.
func farPath(b *testing.B) {
	if all, _ := net.Interfaces(); len(all) > 1 {
		b.Fatal("run it in a new network namespace: go test -tags ondemand -exec 'unshare -rn' -run - -bench Far ./transport/zmq")
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK, 0)
	must(b, err)
	request, err := unix.NewIfreq("far")
	must(b, err)
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	must(b, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	tun := os.NewFile(uintptr(fd), "tun")
	b.Cleanup(func() { tun.Close() })
	must(b, exec.Command("sh", "-c", "ip address add 10.9.0.1/24 dev far && ip link set far up txqueuelen 10000").Run())
	type packet struct {
		due   time.Time
		bytes []byte
	}
	line := make(chan packet, 1<<16)
	go func() {
		defer close(line)
		for {
			p := make([]byte, 1500)
			n, err := tun.Read(p)
			if err != nil {
				return
			}
			from, to := [4]byte(p[12:]), [4]byte(p[16:])
			copy(p[12:], to[:])
			copy(p[16:], from[:])
			line <- packet{time.Now().Add(15 * time.Millisecond), p[:n]}
		}
	}()
	go func() {
		for p := range line {
			time.Sleep(time.Until(p.due))
			_, _ = tun.Write(p.bytes)
		}
	}()
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// BenchmarkFar times 5.9 MB on a new connection at 30 ms, while the node is congested.
func BenchmarkFar(b *testing.B) {
	farPath(b)
	for name, batches := range map[string]int{"one batch": 1, "100 batches": 100} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				n, err := New(Config{})
				must(b, err)
				p, err := n.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://10.9.0.1:*", Buffer: 1})
				must(b, err)
				l, err := n.NewLoop("far")
				must(b, err)
				ctx, cancel := context.WithCancel(b.Context())
				ended, arrived, r := make(chan error), make(chan int, 1000), transporttest.NewRecorder()
				r.Do = func(m [][]byte) bool { arrived <- len(m[2]); return false }
				go func() { ended <- l.Run(ctx) }()
				l.Post(func() {
					l.(*loop).SetCongested(true)
					_, _ = l.Subscribe(transport.SubscribeConfig{Endpoint: "tcp://10.9.0.2" + p.Endpoint()[len("tcp://10.9.0.1"):]}, r)
				})
				time.Sleep(500 * time.Millisecond)
				b.StartTimer()
				for seq := range batches {
					must(b, p.Publish("", uint64(seq), make([]byte, 5_900_000/batches)))
				}
				for range batches {
					select {
					case <-arrived:
					case <-time.After(time.Minute):
						b.Fatal("no batch")
					}
				}
				b.StopTimer()
				cancel()
				for _, err := range []error{<-ended, p.Close(), n.Close()} {
					must(b, err)
				}
				b.StartTimer()
			}
		})
	}
}
