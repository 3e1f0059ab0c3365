package page

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/metrics"
	"missingos/srv/proc"
	"missingos/srv/trace"
)

const (
	// pageRows is how many nodes, jobs, tasks or processes one answer has.
	pageRows = 100
	// maxNames is how many of the nodes that did not answer are named.
	maxNames = 20
	// quorumTimeout is how long a read that needs a quorum may take before the page goes on without it.
	quorumTimeout = 3 * time.Second
)

// Sources are where the page reads. Each takes the caller's principal from its ctx.
type Sources struct {
	Cluster, Node, Version string
	HasToken               bool // the listener has root's token
	Now                    func() time.Time

	// Status asks the leader of the meta group, and KnownStatus answers from what this node knows. Callers share the
	// answers, so they must not depend on the principal.
	Status      func(context.Context) (*dcpb.MetaStatusReply, error)
	KnownStatus func() *dcpb.AdminStatusReply
	// Down reports whether this node has found another one unreachable.
	Down func(dc.NodeID) bool
	// Size is the number of nodes.
	Size func() int
	// Authorize, if set, is asked before the state of nodes is shown. The other sources check for themselves.
	Authorize func(p dc.Principal, verb dc.Verb, path string) error
	// Rules, if set, say which nodes are hidden from a caller.
	Rules func() *policy.Rules
	// UserNames, if set, gives the names in /dc/auth/users by uid.
	UserNames func(context.Context) (map[uint32]string, error)

	Jobs      Jobs
	Processes proc.Lister
	Metrics   metrics.Reader
	Logs      logs.Searcher
	Traces    trace.Reader
	// Storage, if set, adds the view of the storage.
	Storage Storage

	// Control, if set, carries out a command on a job, and Audit then records it.
	Control func(context.Context, *work.Control) error
	Audit   func(dc.AuditEvent)
}

// Jobs is what the page needs of client.Jobs. The service leaves out what the caller may not read.
type Jobs interface {
	List(ctx context.Context, after string, limit int) ([]*work.Job, error)
	Named(ctx context.Context, name string) (*work.Job, error)
	Tasks(ctx context.Context, id uint64, from uint32, limit int) ([]*work.Task, map[uint64]string, error)
	Why(ctx context.Context, id uint64) (string, error)
}

type page struct {
	Sources
	status  statusCache
	history jobHistory // Jobs, if it is one
}

// Data returns the handler of /ui/. Its requests must have a principal.
func Data(sources Sources) http.Handler {
	p := &page{Sources: sources, status: newStatusCache()}
	mux := http.NewServeMux()
	mux.Handle("GET /ui/session", serveJSON(p.session))
	mux.Handle("GET /ui/health", serveJSON(p.overview))
	mux.Handle("GET /ui/nodes", serveJSON(p.nodes))
	mux.Handle("GET /ui/node", serveJSON(p.node))
	mux.Handle("GET /ui/gpus", serveJSON(p.gpus))
	mux.Handle("GET /ui/load", serveJSON(p.load))
	mux.Handle("GET /ui/jobs", serveJSON(p.jobs))
	mux.Handle("GET /ui/job", serveJSON(p.job))
	mux.Handle("GET /ui/processes", serveJSON(p.processes))
	mux.Handle("GET /ui/alerts", serveJSON(p.alerts))
	mux.Handle("GET /ui/plot", serveJSON(p.plot))
	mux.Handle("GET /ui/log", serveJSON(p.log))
	mux.Handle("GET /ui/slow", serveJSON(p.slow))
	mux.Handle("GET /ui/trace", serveJSON(p.trace))
	mux.HandleFunc("POST /ui/control", p.serveControl)
	if history, ok := p.Jobs.(jobHistory); ok {
		p.history = history
		mux.Handle("GET /ui/versions", serveJSON(p.versions))
		mux.Handle("GET /ui/spec", serveJSON(p.spec))
		mux.Handle("GET /ui/failures", serveJSON(p.failures))
		mux.Handle("GET /ui/attempts", serveJSON(p.attempts))
	}
	if p.Storage != nil {
		mux.Handle("GET /ui/space", serveJSON(p.space))
		mux.Handle("GET /ui/codes", serveJSON(p.codes))
		mux.Handle("GET /ui/disks", serveJSON(p.disks))
		mux.Handle("GET /ui/tables", serveJSON(p.tables))
		mux.Handle("GET /ui/topics", serveJSON(p.topics))
		mux.Handle("GET /ui/volumes", serveJSON(p.volumes))
	}
	return mux
}

// Observes tells whether a path only reads what is needed to examine an outage.
func Observes(path string) bool {
	switch strings.TrimPrefix(path, "/ui/") {
	case "session", "health", "nodes", "node", "processes", "alerts", "plot", "log", "slow", "trace", "disks":
		return true
	}
	return false
}

// An answer is the body of every reply. A mistyped query or a missing quorum is something for the page to show, so it
// is an answer with status 200. Other statuses are the listener's refusals.
type answer[T any] struct {
	Data  *T     `json:"data,omitempty"`
	Error string `json:"error,omitempty"`
	Kind  string `json:"kind,omitempty"`
}

func serveJSON[T any](read func(context.Context, url.Values) (T, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if _, ok := dc.PrincipalOf(r.Context()); !ok { // the client would speak as the daemon
			http.Error(w, "the request has no principal", http.StatusForbidden)
			return
		}
		data, err := read(r.Context(), r.URL.Query())
		a := answer[T]{Data: &data}
		if err != nil {
			a = answer[T]{Error: err.Error(), Kind: dc.KindOf(err).String()}
		}
		body, err := json.Marshal(a)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(body) // an error means that the caller has gone
	}
}

type session struct {
	Cluster  string `json:"cluster"`
	Node     string `json:"node"`
	Version  string `json:"version"`
	Nodes    int    `json:"nodes"`
	Root     bool   `json:"root"`
	HasToken bool   `json:"hasToken"`
	User     string `json:"user"` // empty without a session
	UID      uint32 `json:"uid"`
	Admin    bool   `json:"admin"`
}

func (p *page) session(ctx context.Context, _ url.Values) (session, error) {
	who, _ := dc.PrincipalOf(ctx)
	s := session{
		Cluster: p.Cluster, Node: p.Node, Version: p.Version, Nodes: p.Size(), Root: who.UID == 0, HasToken: p.HasToken,
		UID: who.UID,
	}
	if who.SignedIn() {
		s.User, s.Admin = p.userNames(ctx).complete(who.UID, who.Via.User), who.Via.Admin
	}
	return s, nil
}

// missing is the nodes that did not answer.
type missing struct {
	Names []string `json:"names,omitempty"` // the first few
	Count int      `json:"count"`
}

func missingOf(names []string) missing { return missing{first(names, maxNames), len(names)} }

// first returns at most n elements, and never nil, which would be null in JSON.
func first[T any](list []T, n int) []T { return append([]T{}, list[:min(len(list), n)]...) }

// number reads a parameter that is 0 unless it is given.
func number(q url.Values, name string) (uint32, error) {
	if q.Get(name) == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(q.Get(name), 10, 31)
	if err != nil {
		return 0, dc.Errorf(dc.Invalid, "", "", "%s=%.40q: expected a number", name, q.Get(name))
	}
	return uint32(n), nil
}
