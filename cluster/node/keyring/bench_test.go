package keyring

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmtp"
)

// BenchmarkMesh sends one message at a time over loopback, and reports the CPU time of both ends.
func BenchmarkMesh(b *testing.B) {
	cpu := func() time.Duration {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			b.Fatal(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	for _, size := range []int{256, 64 << 10} {
		for _, network := range []zmtp.Network{{}, {Security: ring(b, "a")}} {
			b.Run(fmt.Sprintf("bytes=%d/tls=%v", size, network.Security != nil), func(b *testing.B) {
				received, payload := make(chan struct{}, 1), make([]byte, size)
				m, err := network.NewMesh(transport.MeshConfig{Name: "a", Bind: "tcp://127.0.0.1:*", Logger: quiet, Handler: func(string, []byte) { received <- struct{}{} }})
				if err != nil {
					b.Fatal(err)
				}
				defer m.Close()
				if err := m.SetPeer("a", m.Endpoint()); err != nil {
					b.Fatal(err)
				}
				for deadline := time.Now().Add(time.Minute); !m.Send("a", payload); time.Sleep(time.Millisecond) {
					if time.Now().After(deadline) {
						b.Fatal("no connection")
					}
				}
				<-received
				start := cpu()
				for b.Loop() {
					if !m.Send("a", payload) {
						b.Fatal("connection lost")
					}
					<-received
				}
				b.ReportMetric(float64((cpu()-start).Microseconds())/float64(b.N), "cpu-us/op")
			})
		}
	}
}
