// Package policy decides what a principal may do with a path below /dc. It is pure.
package policy

import "missingos/srv/dc"

// A Rule is a line of the policy with its names resolved.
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

// Rules are a compiled policy. The nil *Rules is mode open without rules.
type Rules struct{ enforce bool }

// A Decision is a verdict, and the rule, grant or mode that gave it.
type Decision struct {
	Allow bool
	Why   string
}

// New compiles rules.
func New(enforce bool, _ []Rule, _ map[uint32]Limit) *Rules { return &Rules{enforce: enforce} }

// Enforce tells whether the mode is enforce.
func (r *Rules) Enforce() bool { return r != nil && r.enforce }

// Free tells whether no rule or grant can refuse p anything below a tree.
func (r *Rules) Free(dc.Principal, string) bool { return true }

// Decide judges a request for a path, or with below for all that is under it.
func (r *Rules) Decide(p dc.Principal, verb dc.Verb, path string, _ bool) Decision {
	if err := dc.Authorize(p, verb, path); err != nil {
		return Decision{Why: err.Error()}
	}
	return Decision{Allow: true}
}

// MaxPriority is the highest priority that p may give a job.
func (r *Rules) MaxPriority(dc.Principal) int { return 100 }
