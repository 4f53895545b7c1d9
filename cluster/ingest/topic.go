package ingest

import (
	"fmt"
	"strings"
)

// acceptsTopic applies the filter of live messages: a prefix where this node connects, the
// whole topic where engines push.
func (s *source) acceptsTopic(topic []byte) bool {
	if s.spec.Topic != "" && s.bindsHere() {
		return string(topic) == s.spec.Topic
	}
	return strings.HasPrefix(string(topic), s.spec.Topic)
}

func (s *source) topicProblem(endpoint string, topic []byte) string {
	return fmt.Sprintf("%s sends topic %.200q, but %q is registered; correct the registration, or unregister the worker if another engine has its address", endpoint, topic, s.spec.Topic)
}

// otherTopic ends a replay that another engine answered.
func (r *replay) otherTopic(topic []byte) {
	st, s := r.st, r.st.src
	s.n.OtherTopic++
	if r.purpose == probe && st.replayAnswered { // the engine was replaced
		st.failed(ReplayOtherContent)
		st.noReplay = true
		st.rebase(restarted, "another engine answers at the replay endpoint", 0)
	} else {
		st.giveUp(ReplayOtherContent)
	}
	st.replayAnswered, st.otherTopic = false, s.topicProblem(s.replayEndpoint(st.rank), topic)
	s.fail("%s", st.otherTopic)
}
