package alerting

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/metrics/internal/rules"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// Paths below /dc.
const (
	rulesPath  = "metrics/rules"
	notifyPath = "metrics/notify"
	queryPath  = "metrics/query"
)

const (
	// reloadTimeout is how long a reader waits for the stored configuration, before it gets a copy that is in doubt.
	reloadTimeout = time.Second
	// changeTimeout leaves the caller time to learn why a change has failed.
	changeTimeout = dc.OpTimeout - 3*time.Second
)

var (
	fileName = regexp.MustCompile(`^\.?[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$`)
	// swapName is that of Vim's swap files. Vim puts one elsewhere only if it cannot be created.
	swapName = regexp.MustCompile(`^\..*\.sw[a-z]$`)
)

type (
	request = dcpb.AlertingFilesRequest
	server  struct {
		dcpb.UnimplementedAlertingServer
		s *Service
	}
)

func pathOf(req *request) string {
	if req.Notify {
		return notifyPath
	}
	return strings.TrimSuffix(rulesPath+"/"+req.Name, "/")
}

func reads(req *request) bool { return req.Op <= dcpb.AlertingFilesRequest_READ }

// Files has the first candidate that answers carry out a request for the principal of ctx.
func (s *Service) Files(ctx context.Context, req *request) (_ []*dcpb.AlertingFile, err error) {
	defer func() { err = dc.Wrap(err, strings.ToLower(req.Op.String()), pathOf(req)) }()
	if err := s.env.Gates().Check(dc.Format013); err != nil {
		// Nothing is stored, and the other nodes may not know the call.
		if who, _ := dc.PrincipalOf(ctx); reads(req) {
			return s.read(who, &dcpb.AlertingConfig{}, req)
		}
		return nil, err
	}
	call := tree.Call{Method: dcpb.Alerting_Files_FullMethodName, Request: req}
	if req.Op > dcpb.AlertingFilesRequest_CHECK {
		call.Timeout = dc.OpTimeout
	}
	candidates := s.candidates()
	rank := func(m tree.Member) int {
		return slices.Index([]bool{s.isSelf(m), !m.Down, true}, true)
	}
	slices.SortStableFunc(candidates, func(a, b tree.Member) int { return rank(a) - rank(b) })
	err = dc.Errorf(dc.Unavailable, "", "", "this node does not know yet which nodes hold the meta group")
	for _, m := range candidates {
		call.Nodes = []tree.Member{m}
		answers, missing := tree.Gather[dcpb.AlertingFilesReply](ctx, s.env.Fanout, call)
		if len(answers) > 0 {
			return answers[0].Reply.Files, nil
		}
		if err = missing[0].Err; !errors.Is(err, dc.Unavailable) || s.isSelf(m) {
			break
		}
	}
	return nil, err
}

// Files implements dcpb.AlertingServer.
func (v server) Files(ctx context.Context, req *request) (reply *dcpb.AlertingFilesReply, err error) {
	s, who := v.s, rpc.Principal(req.Header)
	if reply = new(dcpb.AlertingFilesReply); !s.isCandidate() { // its copy is not kept up to date
		return nil, dc.Errorf(dc.Unavailable, "", "", "node %s does not hold the meta group", s.env.Name)
	}
	if req.Op > dcpb.AlertingFilesRequest_CHECK {
		return reply, s.change(ctx, who, req)
	}
	if s.reload(ctx, reloadTimeout); reads(req) {
		reply.Files, err = s.read(who, s.currentConfig(), req)
		return reply, err
	}
	if err := s.authorize(who, req); err != nil || req.Notify {
		return reply, err
	}
	return reply, s.mayReplace(who, s.currentConfig(), req.Name)
}

func findFile(config *dcpb.AlertingConfig, name string) (int, bool) {
	return slices.BinarySearchFunc(config.Rules, name, func(f *dcpb.AlertingFile, name string) int {
		return strings.Compare(f.Name, name)
	})
}

var errNoFile = dc.Errorf(dc.NotFound, "", "", "there is no such rule file")

func (s *Service) read(who dc.Principal, config *dcpb.AlertingConfig, req *request) ([]*dcpb.AlertingFile, error) {
	verb, files := dc.VerbRead, config.Rules
	switch {
	case req.Notify:
		return []*dcpb.AlertingFile{{Text: config.Notify}}, s.env.Authorize(who, dc.VerbAdmin, notifyPath)
	case req.Op == dcpb.AlertingFilesRequest_LIST && req.Name != "":
		verb = dc.VerbUse // the policy hides no names that a caller knows already
	}
	if err := s.env.Authorize(who, verb, pathOf(req)); err != nil {
		return nil, err
	}
	if req.Name != "" || req.Op == dcpb.AlertingFilesRequest_READ {
		i, found := findFile(config, req.Name)
		if !found {
			return nil, errNoFile
		}
		if files = files[i : i+1]; req.Op == dcpb.AlertingFilesRequest_READ {
			return files, nil
		}
	}
	var listed []*dcpb.AlertingFile
	for _, f := range files {
		listed = append(listed, &dcpb.AlertingFile{Name: f.Name, Owner: f.Owner, Size: f.Size, ChangedMs: f.ChangedMs})
	}
	return listed, nil
}

// authorize makes the checks of a change that do not depend on the configuration.
func (s *Service) authorize(who dc.Principal, req *request) error {
	if err := s.env.Gates().Check(dc.Format013); err != nil {
		return err
	}
	if req.Notify {
		return s.env.Authorize(who, dc.VerbAdmin, notifyPath)
	}
	names := []string{req.Name}
	if req.Op == dcpb.AlertingFilesRequest_RENAME {
		names = append(names, req.NewName)
	}
	for _, name := range names {
		if !fileName.MatchString(name) || swapName.MatchString(name) {
			return dc.Errorf(dc.Invalid, "", "", "invalid name %.140q: use up to 128 letters, digits, dots, dashes "+
				"and underscores, with no dash first, and not that of a swap file", name)
		}
		if err := s.env.Authorize(who, dc.VerbWrite, rulesPath+"/"+name); err != nil {
			return err
		}
	}
	if req.Op == dcpb.AlertingFilesRequest_REMOVE {
		return nil
	}
	return s.env.Authorize(who, dc.VerbRead, queryPath) // a rule is a query
}

func (s *Service) administers(who dc.Principal, name string) bool {
	return s.env.Auth.Administers(who, rulesPath+"/"+name)
}

// mayReplace refuses to touch another user's file, unless who is an administrator.
func (s *Service) mayReplace(who dc.Principal, config *dcpb.AlertingConfig, name string) error {
	i, found := findFile(config, name)
	if !found || s.administers(who, name) {
		return nil
	}
	if f := config.Rules[i]; f.Owner != policy.Subject(who) {
		return dc.Errorf(dc.Denied, "", "", "the file belongs to uid %d", f.Owner)
	} else if f.Admin {
		return dc.Errorf(dc.Denied, "", "", "an administrator wrote the file, and only one may change it")
	}
	return nil
}

func (s *Service) change(ctx context.Context, who dc.Principal, req *request) (err error) {
	if err := s.authorize(who, req); err != nil {
		return err
	}
	defer func() {
		result := "ok"
		if err != nil {
			result = err.Error()
		}
		s.env.Audit(dc.AuditEvent{Who: who, Act: strings.ToLower(req.Op.String()), Path: pathOf(req), Result: result})
	}()
	limited, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	select {
	case s.changing <- struct{}{}:
	case <-limited.Done():
		return dc.Errorf(dc.Unavailable, "", "", "another change of the rules or receivers has not ended")
	}
	config, err := s.store.update(limited, func(config *dcpb.AlertingConfig, again bool) error {
		config.ChangedMs = max(s.env.Now().UnixMilli(), config.ChangedMs+1, s.currentConfig().ChangedMs+1)
		if err := s.apply(who, config, req); !again || !errors.Is(err, dc.NotFound) {
			return err
		}
		return nil
	})
	<-s.changing
	s.mu.Lock()
	if err != nil {
		s.doubtLocked() // it may have been stored all the same
	} else if config.ChangedMs > s.config.ChangedMs {
		s.setConfigLocked(config)
	}
	s.mu.Unlock()
	if err == nil {
		s.announce(ctx, config)
	} else if limited.Err() != nil && ctx.Err() == nil {
		err = dc.Errorf(dc.Unavailable, "", "", "it needs a quorum, and /dc/data has not answered in %s",
			changeTimeout)
	}
	return err
}

// announce gives a new configuration to the other candidates. One that misses it gets it from the evaluator.
func (s *Service) announce(ctx context.Context, config *dcpb.AlertingConfig) {
	if others := slices.DeleteFunc(s.candidates(), s.isSelf); len(others) > 0 {
		req := &dcpb.AlertingSyncRequest{Config: config, ConfigMs: config.ChangedMs, StateMs: math.MaxInt64}
		call := tree.Call{Method: dcpb.Alerting_Sync_FullMethodName, Request: req, Nodes: others}
		tree.Gather[dcpb.AlertingSyncReply](s.store.asDaemon(ctx), s.env.Fanout, call)
	}
}

// apply makes a change in memory.
func (s *Service) apply(who dc.Principal, config *dcpb.AlertingConfig, req *request) error {
	if req.Notify {
		return cmp.Or(s.checkKinds(req.Text), applyNotify(config, req))
	}
	if err := s.mayReplace(who, config, req.Name); err != nil {
		return err
	}
	var old *dcpb.AlertingFile
	if i, found := findFile(config, req.Name); found {
		old = config.Rules[i]
		config.Rules = slices.Delete(config.Rules, i, i+1)
	}
	switch req.Op {
	case dcpb.AlertingFilesRequest_WRITE:
		return s.write(who, config, req.Name, req.Text)
	case dcpb.AlertingFilesRequest_APPEND:
		return s.write(who, config, req.Name, slices.Concat(old.GetText(), req.Text))
	case dcpb.AlertingFilesRequest_REMOVE, dcpb.AlertingFilesRequest_RENAME:
		if old == nil {
			return errNoFile
		}
		if req.Op == dcpb.AlertingFilesRequest_REMOVE {
			return nil
		}
		if _, taken := findFile(config, req.NewName); taken && req.NoReplace {
			return dc.Errorf(dc.Exists, "", "", "there is a file %s already", req.NewName)
		}
		if err := s.mayReplace(who, config, req.NewName); err != nil {
			return err
		}
		old.Name = req.NewName
		put(config, old)
		return nil
	}
	return dc.Errorf(dc.Unsupported, "", "", "this node does not know the operation")
}

func put(config *dcpb.AlertingConfig, f *dcpb.AlertingFile) {
	if i, found := findFile(config, f.Name); found {
		config.Rules[i] = f
	} else {
		config.Rules = slices.Insert(config.Rules, i, f)
	}
}

func (s *Service) parseRules(text []byte, admin bool) ([]*rules.Rule, error) {
	opts := s.cfg.Checks
	opts.AnyName = admin
	return rules.Parse(text, opts)
}

// write adds a file, which then belongs to its writer.
func (s *Service) write(who dc.Principal, config *dcpb.AlertingConfig, name string, text []byte) error {
	f := &dcpb.AlertingFile{
		Name: name, Text: text, Size: uint32(len(text)), ChangedMs: config.ChangedMs,
		Owner: policy.Subject(who), Admin: s.administers(who, name),
		Withdrawal: s.env.Auth.Rules().LatestWithdrawal(policy.Subject(who)),
	}
	parsed, err := s.parseRules(text, f.Admin)
	if err != nil {
		return err
	}
	for _, r := range parsed {
		if f.Rules++; r.Record == "" {
			continue
		}
		f.Records = append(f.Records, r.Record)
		for _, other := range config.Rules {
			if other.Owner != f.Owner && !(other.Admin && f.Admin) && slices.Contains(other.Records, r.Record) {
				return dc.Errorf(dc.Invalid, "", "", "line %d: %s is recorded by the file %s of uid %d already",
					r.Line, r.Record, other.Name, other.Owner)
			}
		}
	}
	put(config, f)
	return checkQuotas(config.Rules, ownerOf(f))
}

func applyNotify(config *dcpb.AlertingConfig, req *request) error {
	switch old := config.Notify; {
	case req.Op == dcpb.AlertingFilesRequest_WRITE:
		config.Notify = req.Text
	case req.Op != dcpb.AlertingFilesRequest_APPEND:
		return dc.Errorf(dc.Unsupported, "", "", "the file can only be written or appended to")
	case len(old) > 0 && !bytes.HasSuffix(old, []byte("\n")):
		config.Notify = slices.Concat(old, []byte("\n"), req.Text)
	default:
		config.Notify = slices.Concat(old, req.Text)
	}
	return CheckNotify(config.Notify)
}
