package stream

import (
	"fmt"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// acceptsTopic applies the topic filter of live messages: a prefix match if this node dials the engine, and an
// exact match if engines push.
func (s *source) acceptsTopic(topic []byte) bool {
	if s.spec.Topic != "" && s.bindsHere() {
		return string(topic) == s.spec.Topic
	}
	return strings.HasPrefix(string(topic), s.spec.Topic)
}

// topicProblem returns the warning about an endpoint that sends another topic than the registered one.
func (s *source) topicProblem(endpoint string, topic []byte) string {
	return fmt.Sprintf("%s sends topic %.200q, but %q is registered; "+
		"correct the registration, or unregister the worker if another engine has its address", endpoint, topic, s.spec.Topic)
}

// onOtherTopic ends a replay whose response has another engine's topic.
func (st *stream) onOtherTopic(topic []byte) {
	s := st.src
	s.n.OtherTopic++
	st.do(st.OnOtherTopic(st.facts(), st.sawOwnTopic))
	st.sawOwnTopic = false
	st.otherTopic = s.topicProblem(s.replayEndpoint(st.rank), topic)
	s.fail("%s", st.otherTopic)
}

// topicCheckAfter is how long a new connection may be silent before its topic is checked.
const topicCheckAfter = 2 * time.Second

// topicCheck distinguishes a wrong topic from an idle engine. The publisher filters messages by topic, so the
// check needs a second subscription, to all topics. The first message of any topic ends the check.
type topicCheck struct {
	sock    transport.Socket // the second subscription; nil = no check is running
	problem string           // the resulting warning; "" = none
}

// end closes the second subscription, and records the check's warning.
func (c *topicCheck) end(problem string) {
	if c.sock != nil {
		c.sock.Close()
	}
	*c = topicCheck{problem: problem}
}

// topicSilent reports whether the source has a topic filter and has received nothing since it connected.
func (s *source) topicSilent() bool {
	if s.spec.Topic == "" || s.sock == nil {
		return false
	}
	return s.connected && s.lastMsg.Before(s.lastConn)
}

// topicCheckDue reports whether tickTopic has yet to begin a check.
func (s *source) topicCheckDue() bool { return s.topicSilent() && s.topicCheck == topicCheck{} }

// tickTopic begins a topicCheck once a connection has been silent for topicCheckAfter. It ends the check and its
// warning when a message of the registered topic arrives, or the connection ends.
func (s *source) tickTopic(now time.Time) {
	c := &s.topicCheck
	switch {
	case !s.topicSilent() || now.Sub(s.lastConn) < topicCheckAfter:
		if c.problem != "" {
			s.markDirty()
		}
		c.end("")
	case c.sock == nil && c.problem == "":
		cfg := transport.SubscribeConfig{Endpoint: s.spec.Endpoint, HighWater: 1, MaxMessage: s.loop.cfg.MaxMessage}
		sock, err := s.loop.tl.Subscribe(cfg, observer{message: s.checkTopic, connect: func() {}})
		if err == nil {
			c.sock = sock
		}
	}
}

// observer handles a subscription that feeds no stream.
type observer struct {
	transport.NopHandler
	message func(frames [][]byte)
	connect func()
}

func (o observer) OnMessage(frames [][]byte) { o.message(frames) }
func (o observer) OnConnect()                { o.connect() }

// checkTopic examines a message of the topicCheck's subscription.
func (s *source) checkTopic(frames [][]byte) {
	c := &s.topicCheck
	switch topic, _, err := s.kind.Split(nil, frames); {
	case err != nil:
		c.end(s.spec.Endpoint + " sends messages that are not KV event batches; check the endpoint's port")
	case !s.acceptsTopic(topic):
		c.end(s.topicProblem(s.spec.Endpoint, topic))
	}
	s.markDirty()
}
