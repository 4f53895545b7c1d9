package node

import "testing"

func TestResolveAdvertise(t *testing.T) {
	for _, c := range []struct{ advertise, host, wantIP, wantHost string }{
		{"", "", "", ""},
		{"127.0.0.2", "", "127.0.0.2", "0.0.0.0"},
		{"127.0.0.2", "127.0.0.3", "127.0.0.2", "127.0.0.3"},
		{"[::1]", "", "::1", "::"},
		{"localhost", "", "127.0.0.1", "0.0.0.0"},
	} {
		cfg := ClusterConfig{Advertise: c.advertise, Host: c.host}
		if ip, err := cfg.resolveAdvertise(t.Context()); err != nil || ip != c.wantIP || cfg.Host != c.wantHost {
			t.Errorf("%+v: IP %q, host %q, error %v", c, ip, cfg.Host, err)
		}
	}
	for _, advertise := range []string{"0.0.0.0", "::", "127.0.0.1:7946"} {
		if _, err := (&ClusterConfig{Advertise: advertise}).resolveAdvertise(t.Context()); err == nil {
			t.Errorf("%q is accepted", advertise)
		}
	}
}
