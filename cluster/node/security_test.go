package node

import (
	"net"
	"testing"

	"github.com/kvcluster/kvcluster/router/auth/authtest"
)

func TestAMemberWithoutAKeyAdmitsOnlyItsOwnUser(t *testing.T) {
	security := (&ClusterConfig{}).security()
	if security == nil {
		t.Fatal("every connection is admitted")
	}
	if _, err := security.Server(authtest.Own(t)); err != nil {
		t.Error(err)
	}
	for caller, conn := range authtest.Foreign(t) {
		if _, err := security.Server(conn); err == nil {
			t.Errorf("%s is admitted", caller)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	unaccepted, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer unaccepted.Close()
	if _, err := security.Client(unaccepted); err != nil {
		t.Error(err)
	}
	l.Close()
	if _, err := security.Client(unaccepted); err == nil {
		t.Error("a peer whose listener has no known user is admitted")
	}
}
