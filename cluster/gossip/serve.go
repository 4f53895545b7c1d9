package gossip

import (
	"errors"
	"log/slog"
	"net"
	"time"
)

// serveGreeting reads one greeting from conn and writes the response.
func (g *Gossip) serveGreeting(conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(g.cfg.DialTimeout))
	request, err := readGreeting(conn)
	if err != nil && !errors.Is(err, errGreeting) {
		return
	}
	g.stats.greetings.Add(1)
	reply := greeting{isResponse: true, stage: g.KeyStage(), label: g.cfg.Label, time: g.cfg.Clock(), verdict: malformed}
	switch {
	case err != nil || request.isResponse:
	case request.version != greetingVersion:
		reply.verdict = otherVersion
	case request.label != g.cfg.Label:
		reply.verdict = otherLabel
	default:
		reply.verdict = g.open(&request, reply.stage == KeyOptional)
	}
	if reply.verdict == welcome && reply.stage == KeyOptional && !request.sealed && request.self.ClusterID == "" {
		reply.verdict = needsKey // only members may still lack it
	}
	if reply.verdict == welcome {
		var cluster string
		if reply.self, cluster = g.table.own(); otherCluster(cluster, request.self) {
			g.noteForeignNode(request.self)
		}
		for _, p := range g.table.rivals(request.self) {
			if len(reply.rivals) < maxRivals {
				reply.rivals = append(reply.rivals, rival{p.Address, p.Meta})
			}
		}
	} else {
		g.stats.refused.Add(1)
		g.log.emit(slog.LevelWarn, "refused "+reply.verdict.String(), "join request rejected",
			"from", conn.RemoteAddr().String(), "reason", reply.verdict.String(), "its_label", request.label)
	}
	var key []byte
	if request.sealed {
		key = g.keys.GetPrimaryKey()
	}
	if raw, err := reply.append(key); err == nil {
		_, _ = conn.Write(raw)
	}
}

func (v verdict) String() string {
	switch v {
	case welcome:
		return "welcome"
	case otherLabel:
		return "another cluster label"
	case needsKey:
		return "it has no key"
	case hasNoKey:
		return "it has a key and there is none here"
	case wrongKey:
		return "another key"
	case otherVersion:
		return "another version"
	}
	return "not understood"
}
