package discovery

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
)

func TestPodThatExpectsTLSNamesTheRemedy(t *testing.T) {
	sidecar := httptest.NewUnstartedServer(http.NotFoundHandler())
	sidecar.Config.ErrorLog = log.New(io.Discard, "", 0)
	sidecar.StartTLS()
	defer sidecar.Close()
	at := netip.MustParseAddrPort(sidecar.Listener.Addr().String())
	d := &Discoverer{transport: &http.Transport{DisableKeepAlives: true}, describes: make(chan struct{}, 1)}
	_, err := d.server(t.Context(), target{ip: at.Addr().String()}, uint32(at.Port()))
	if err == nil || unavailable(err) || !strings.Contains(err.Error(), "--secure-serving=false") {
		t.Errorf("got %v", err)
	}
}
