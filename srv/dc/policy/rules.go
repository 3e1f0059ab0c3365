package policy

import (
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc"
)

const (
	// HighestPriority is the highest priority that a job can have.
	HighestPriority = 100
	// defaultMaxPriority limits users in mode enforce. It is the priority of a spec that names none.
	defaultMaxPriority = 50
)

// A Rule is a line of the policy with its names resolved. The group admin is a rule of line 0.
type Rule struct {
	Line      int
	Text      string
	Deny, All bool
	UIDs      []uint32
	Job       string
	Verbs     []dc.Verb
	Path      string
}

// A Limit is what holds for one user beside the rules.
type Limit struct {
	Disabled    bool
	MaxPriority *int
}

// Rules are a compiled policy. They never change. The nil *Rules is mode open without rules.
type Rules struct {
	enforce bool
	limits  map[uint32]Limit
	admins  map[uint32]bool

	hasDisabled bool

	withdrawals map[uint32][]Withdrawal

	rules    []*rule
	everyone []*rule
	byUID    map[uint32][]*rule
	byJob    map[string][]*rule
}

type rule struct {
	Rule
	why string
}

// A Decision is a verdict, and the rule, grant or mode that gave it.
type Decision struct {
	Allow bool
	Why   string
	Rule  *Rule // nil if no rule has decided
}

var noRules Rules

// New compiles rules. It keeps its arguments.
func New(enforce bool, rules []Rule, limits map[uint32]Limit) *Rules {
	r := &Rules{
		enforce: enforce, limits: limits,
		admins: map[uint32]bool{}, byUID: map[uint32][]*rule{}, byJob: map[string][]*rule{},
	}
	for _, limit := range limits {
		r.hasDisabled = r.hasDisabled || limit.Disabled
	}
	for _, given := range rules {
		one := &rule{Rule: given, why: given.describe()}
		r.rules = append(r.rules, one)
		switch {
		case one.All:
			r.everyone = append(r.everyone, one)
		case one.Job != "":
			r.byJob[one.Job] = append(r.byJob[one.Job], one)
		}
		for _, uid := range one.UIDs {
			r.byUID[uid] = append(r.byUID[uid], one)
			if one.Line == 0 && !one.Deny {
				r.admins[uid] = true
			}
		}
	}
	return r
}

func (r Rule) describe() string {
	verdict := "allowed"
	if r.Deny {
		verdict = "denied"
	}
	if r.Line == 0 {
		return verdict + ": " + r.Text
	}
	return fmt.Sprintf("%s by policy line %d: %s", verdict, r.Line, r.Text)
}

// AdminRule is the rule that makes the members of the group admin administrators.
func AdminRule(uids []uint32) Rule {
	return Rule{Text: "the group admin administers the cluster", UIDs: uids, Verbs: []dc.Verb{dc.VerbAdmin}}
}

// Within tells whether path is prefix or lies below it. Everything lies below "".
func Within(path, prefix string) bool {
	rest, ok := strings.CutPrefix(path, prefix)
	return ok && (prefix == "" || rest == "" || rest[0] == '/')
}

// Subject is the uid that rules are matched with for p.
func Subject(p dc.Principal) uint32 {
	if v := p.Via; v != nil && (v.Login != 0 || v.JobID != 0) {
		return v.Subject
	}
	return p.UID
}

// Enforce tells whether the mode is enforce.
func (r *Rules) Enforce() bool { return r != nil && r.enforce }

// HasDisabled tells whether some user is disabled.
func (r *Rules) HasDisabled() bool { return r != nil && r.hasDisabled }

// Free tells whether no rule or grant can refuse p anything at or below a path; "" is all of /dc. It says nothing about
// VerbAdmin, which is refused by default.
func (r *Rules) Free(p dc.Principal, path string) bool {
	if p.Daemon() {
		return true
	}
	if r == nil {
		r = &noRules
	}
	v := viaOf(p)
	if v.Narrowed || r.needsLogin(p) || r.limits[Subject(p)].Disabled {
		return false
	}
	if mayDeny(r.everyone, path) || mayDeny(r.byUID[Subject(p)], path) || mayDeny(r.byJob[p.Job], path) {
		return false
	}
	for _, job := range v.Parents {
		if mayDeny(r.byJob[job], path) {
			return false
		}
	}
	return true
}

func mayDeny(rules []*rule, path string) bool {
	for _, one := range rules {
		if one.Deny && (Within(path, one.Path) || Within(one.Path, path)) {
			return true
		}
	}
	return false
}

// Decide judges a request for a path below /dc, or with below for the path and all that is under it. It knows nothing
// of the modes of files. dc.VerbUse asks only whether p may use the cluster at all.
func (r *Rules) Decide(p dc.Principal, verb dc.Verb, path string, below bool) Decision {
	if r == nil {
		r = &noRules
	}
	path = strings.Trim(path, "/")
	v, q := viaOf(p), question{verb, path, below}
	switch {
	case p.Daemon():
		return Decision{Allow: true, Why: "allowed: the caller is a daemon"}
	case Public(verb, path, below):
		return Decision{Allow: true, Why: "allowed: the path is open to everybody"}
	case r.needsLogin(p):
		return refuse("uid %d is not logged in on this node; run `dcctl login USER`", p.UID)
	case verb != dc.VerbUse && v.Narrowed && !granted(v.Only, verb, path):
		return refuseNarrowed(p, verb)
	case Within(path, "auth") && r.administers(p) && r.jobDenial(q, p) == nil:
		return Decision{Allow: true, Why: "allowed: no rule applies to an administrator below /dc/auth"}
	case r.limits[Subject(p)].Disabled:
		return refuse("the user with uid %d is disabled", Subject(p))
	}
	decided := q.decide(r.everyone, r.byUID[Subject(p)])
	if decided != nil && decided.Deny {
		return decided.decision()
	}
	if denied := r.jobDenial(q, p); denied != nil {
		return denied.decision()
	}
	if verb == dc.VerbAdmin {
		return r.decideAdmin(p, decided)
	}
	if decided != nil {
		return decided.decision()
	}
	return r.byDefault()
}

// DecideGroup is Decide by the rules that name a group and those for everybody.
func (r *Rules) DecideGroup(group string, verb dc.Verb, path string) Decision {
	if r == nil {
		r = &noRules
	}
	var named []*rule
	for _, one := range r.rules {
		words := strings.Fields(one.Text)
		if one.Line == 0 && group == AdminGroup || one.Line != 0 && len(words) > 1 && words[1] == "group:"+group {
			named = append(named, one)
		}
	}
	if group == AdminGroup && Within(path, "auth") {
		return Decision{Allow: true, Why: "allowed: no rule applies to an administrator below /dc/auth"}
	}
	if decided := (question{verb: verb, path: path}).decide(r.everyone, named); decided != nil {
		return decided.decision()
	}
	if verb == dc.VerbAdmin {
		return refuse("only an administrator may do this")
	}
	return r.byDefault()
}

// MaxPriority is the highest priority that p may give a job.
func (r *Rules) MaxPriority(p dc.Principal) int {
	if r == nil || p.Daemon() {
		return HighestPriority
	}
	if limit := r.limits[Subject(p)].MaxPriority; limit != nil {
		return *limit
	}
	if r.enforce && !r.admins[Subject(p)] {
		return defaultMaxPriority
	}
	return HighestPriority
}

// believed stands for the delegation of a caller on a node of 0.11.
var believed = &dc.Delegation{Believed: true}

func viaOf(p dc.Principal) *dc.Delegation {
	if p.Via == nil {
		return believed
	}
	return p.Via
}

// Public tells whether a request is open to everybody, because it is needed to log in or to learn of a refusal.
func Public(verb dc.Verb, path string, below bool) bool {
	switch {
	case verb == dc.VerbAdmin || verb == dc.VerbExec:
		return false
	case Within(path, ".dc") || path == "auth/login":
		return true
	}
	return verb == dc.VerbRead && !below && (path == "" || path == "auth" || path == "auth/ctl")
}

func (r *Rules) needsLogin(p dc.Principal) bool {
	v := viaOf(p)
	return v.Anonymous || r.enforce && v.Login == 0 && p.Job == "" && !v.Web
}

func granted(only []dc.Grant, verb dc.Verb, path string) bool {
	return slices.ContainsFunc(only, func(g dc.Grant) bool {
		return Within(path, g.Path) && (g.Write || verb == dc.VerbRead || verb == dc.VerbExec)
	})
}

func refuseNarrowed(p dc.Principal, verb dc.Verb) Decision {
	if p.Job != "" {
		return refuse("the mounts of job %s do not allow %s here", p.Job, verb)
	}
	return refuse("the login of %s is limited by --only, which does not allow %s here", p.Via.User, verb)
}

// administers tells whether p administers the whole cluster, apart from deny rules and grants.
func (r *Rules) administers(p dc.Principal) bool {
	v := viaOf(p)
	switch {
	case v.Worker, v.Login == dc.PasswordLogin:
		return false
	case v.Believed && p.UID == 0:
		return !r.enforce
	}
	return p.Job == "" && !v.Web && (v.Admin || r.admins[Subject(p)])
}

// decideAdmin is the end of Decide for VerbAdmin. allowed is the rule for p's user that decides, or nil.
func (r *Rules) decideAdmin(p dc.Principal, allowed *rule) Decision {
	v := viaOf(p)
	switch {
	case v.SSH:
		return refuse("the cluster is not administered over SSH; for your own keys, see `dcctl help ssh`")
	case v.Worker:
		return refuse("the cluster is administered from its members, not from a worker")
	case v.Login == dc.PasswordLogin:
		return refuse("the cluster is not administered with the password of a protocol")
	case allowed != nil && p.Job == "" && !v.Web:
		return allowed.decision()
	case r.administers(p) && v.Believed:
		return Decision{Allow: true, Why: "allowed by mode open: root administers the cluster"}
	case r.administers(p):
		return Decision{Allow: true, Why: "allowed: the caller is logged in as an administrator"}
	case v.Believed && !r.enforce:
		return refuse("only root may do this, not uid %d", p.UID)
	case p.Job != "":
		return refuse("only an administrator may do this, not a task of job %s", p.Job)
	}
	return refuse("only an administrator may do this, not uid %d", p.UID)
}

// jobDenial finds a rule that refuses p's job or one of the jobs above it.
func (r *Rules) jobDenial(q question, p dc.Principal) *rule {
	if one := q.decide(nil, r.byJob[p.Job]); one != nil && one.Deny {
		return one
	}
	for _, job := range viaOf(p).Parents {
		if one := q.decide(nil, r.byJob[job]); one != nil && one.Deny {
			return one
		}
	}
	return nil
}

func (r *Rules) byDefault() Decision {
	if r.enforce {
		return Decision{Allow: true, Why: "allowed by mode enforce: no rule denies it"}
	}
	return Decision{Allow: true, Why: "allowed by mode open: no rule denies it"}
}

func refuse(format string, args ...any) Decision { return Decision{Why: fmt.Sprintf(format, args...)} }

func (r *rule) decision() Decision { return Decision{Allow: !r.Deny, Why: r.why, Rule: &r.Rule} }

type question struct {
	verb  dc.Verb
	path  string
	below bool
}

// decide finds the rule that answers q among those for everybody and those that name the caller; nil if none applies.
func (q question) decide(everyone, named []*rule) *rule {
	decided := strongest(everyone, named, q.verb, q.path)
	if !q.below || decided != nil && decided.Deny {
		return decided
	}
	for _, rules := range [...][]*rule{everyone, named} {
		for _, one := range rules {
			if !one.Deny || !Within(one.Path, q.path) || !slices.Contains(one.Verbs, q.verb) {
				continue
			}
			if there := strongest(everyone, named, q.verb, one.Path); there.Deny {
				return there
			}
		}
	}
	return decided
}

func strongest(everyone, named []*rule, verb dc.Verb, path string) (best *rule) {
	for _, rules := range [...][]*rule{everyone, named} {
		for _, one := range rules {
			if Within(path, one.Path) && slices.Contains(one.Verbs, verb) && (best == nil || one.beats(best)) {
				best = one
			}
		}
	}
	return best
}

// beats orders two rules that match a request.
func (r *rule) beats(other *rule) bool {
	switch {
	case len(r.Path) != len(other.Path):
		return len(r.Path) > len(other.Path)
	case r.All != other.All:
		return other.All
	}
	return r.Deny && !other.Deny
}
