package member

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// lostContact lists the messages that a stopped peer causes.
var lostContact = []string{
	"peer is silent",
	"session lost",
	"failed to appendEntries to",
	"failed to contact",
	"failed to heartbeat to",
	"failed to make requestVote RPC",
}

// peerLogFilter keeps a planned shutdown out of the warnings. Raft and the links report every lost connection, because
// they cannot know that its member has drained. The filter lowers those messages to debug level if either end of the
// connection has announced its shutdown. It is safe for concurrent use.
type peerLogFilter struct {
	self state.Member
	log  *slog.Logger
	view atomic.Pointer[state.View]
}

// newPeerLogFilter returns a peerLogFilter that writes to log.
func newPeerLogFilter(self state.Member, log *slog.Logger) *peerLogFilter {
	return &peerLogFilter{self: self, log: log}
}

// NoteView takes the latest replicated state.
func (f *peerLogFilter) NoteView(v *state.View) { f.view.Store(v) }

// Logger returns the filtered logger.
func (f *peerLogFilter) Logger() *slog.Logger { return slog.New(peerLogHandler{f.log.Handler(), f}) }

func (f *peerLogFilter) expects(r slog.Record) bool {
	v := f.view.Load()
	if v == nil || !slices.Contains(lostContact, r.Message) {
		return false
	}
	for _, m := range v.Members {
		thisProcess := m.Name == f.self.Name && m.Boot == f.self.Boot
		if m.Draining && (thisProcess || mentions(r, m)) {
			return true
		}
	}
	return false
}

// mentions reports whether a record is about a member. Raft names it by its address or its server ID.
func mentions(r slog.Record, m state.Member) bool {
	for attr := range r.Attrs {
		if session, ok := attr.Value.Any().(link.Session); ok {
			return session.Peer == m.Name
		}
		if text := attr.Value.String(); text == m.Raft || strings.Contains(text, m.ServerID) {
			return true
		}
	}
	return false
}

type peerLogHandler struct {
	slog.Handler
	filter *peerLogFilter
}

func (h peerLogHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelWarn && h.filter.expects(r) {
		r.Level = slog.LevelDebug
	}
	if !h.Enabled(ctx, r.Level) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h peerLogHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return peerLogHandler{h.Handler.WithAttrs(attrs), h.filter}
}

func (h peerLogHandler) WithGroup(name string) slog.Handler {
	return peerLogHandler{h.Handler.WithGroup(name), h.filter}
}
