package authfs

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/strict"
)

const (
	checkUsage = "# Write lines of the form WHO VERB PATH, such as: user:ada read /dc/kv/pay\n" +
		"# Each is answered with allow or deny, and the rule or mode that decided.\n"
	maxQuestions = 100
)

var rights = map[dc.Verb]dc.Right{dc.VerbRead: dc.MayRead, dc.VerbWrite: dc.MayWrite, dc.VerbExec: dc.MaySearch}

// A File is one name on a path.
type File struct {
	dc.Perm
	IsDir bool
	// Opaque says that the mode does not decide: the file has an access control list, or is a symbolic link.
	Opaque bool
}

// A StatFunc yields the files on a path below /dc, beginning with its tree. It looks each one up when the loop asks for
// it, and ends at the first that it cannot find.
type StatFunc func(ctx context.Context, names []string) iter.Seq[File]

type question struct {
	who  policy.Who
	verb dc.Verb
	path string
}

func (t *tree) checkFile() synth.File {
	return synth.Clone("auth/check", synth.CloneSpec{
		Usage: checkUsage, Max: dc.MaxCtlBytes, Question: true, AsOpener: true,
		Validate: func(_ context.Context, request []byte) error {
			_, err := parseQuestions(request, t.Trees())
			return err
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			questions, err := parseQuestions(request, t.Trees())
			if err != nil {
				return nil, err
			}
			var answer []byte
			for _, q := range questions {
				d, err := t.check(ctx, q)
				if err != nil {
					return nil, dc.Wrap(err, "check", "")
				}
				answer = append(answer, verdict(d)...)
			}
			return synth.Bytes(answer), nil
		},
	})
}

func parseQuestions(request []byte, trees []string) (questions []question, _ error) {
	text, err := strict.Text(request)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(string(text), "\n") {
		words, err := policy.Words(line)
		if err == nil && len(words) == 0 {
			continue
		}
		var q question
		if err == nil {
			q, err = parseQuestion(words, trees)
		}
		if err == nil && len(questions) == maxQuestions {
			err = fmt.Errorf("a request has at most %d questions", maxQuestions)
		}
		if err != nil {
			return nil, strict.Final(dc.Errorf(dc.Invalid, "check", "", "line %d: %w", i+1, err))
		}
		questions = append(questions, q)
	}
	return questions, nil
}

func parseQuestion(words, trees []string) (q question, err error) {
	if len(words) != 3 {
		return q, errors.New("expected WHO VERB PATH, such as `user:ada read /dc/kv/pay`")
	}
	if !strings.Contains(words[0], ":") {
		words[0] = policy.User + ":" + words[0]
	}
	if q.who, err = policy.ParseWho(words[0]); err != nil {
		return q, err
	}
	if q.verb, err = policy.ParseVerb(words[1]); err != nil {
		return q, err
	}
	q.path, err = policy.ParsePath(words[2], trees)
	return q, err
}

func verdict(d policy.Decision) string {
	why := d.Why
	for _, prefix := range []string{"allowed by ", "allowed: ", "denied by ", "denied: "} {
		why = strings.TrimPrefix(why, prefix)
	}
	if d.Allow {
		return "allow " + why + "\n"
	}
	return "deny " + why + "\n"
}

func (t *tree) check(ctx context.Context, q question) (d policy.Decision, err error) {
	if err := t.Cache.Authorize(caller(ctx), dc.VerbRead, "auth/check"); err != nil {
		return d, err
	}
	rules := t.Cache.Rules()
	var p dc.Principal
	switch q.who.Kind {
	case policy.Group:
		if q.who.Name != policy.AllGroup {
			err = t.find(ctx, "groups", q.who.Name)
		}
		return rules.DecideGroup(q.who.Name, q.verb, q.path), err
	case policy.User:
		p, err = t.principalOf(ctx, q.who.Name, rules.Enforce())
	default:
		if p, err = t.Task(ctx, q.who.Name); errors.Is(err, dc.NotFound) { // its owner is not known yet
			p = dc.Principal{UID: dc.ContainedRoot, Job: q.who.Name, Via: &dc.Delegation{}}
			return rules.Decide(p, q.verb, q.path, false), nil
		}
	}
	if err != nil {
		return d, err
	}
	if d = rules.Decide(p, q.verb, q.path, false); d.Allow && q.verb != dc.VerbAdmin && q.path != "" {
		d = t.checkModes(ctx, p, q, d)
	}
	return d, nil
}

// principalOf gives the principal of a user's own processes; in mode enforce, once they are logged in.
func (t *tree) principalOf(ctx context.Context, name string, enforce bool) (dc.Principal, error) {
	uid, known := policy.KnownUID(name)
	u := account.User{UID: uid, GID: uid}
	if policy.CheckName(name) == nil {
		stored, err := readJSON[account.User](ctx, t, "users/"+name+"/status")
		if err == nil {
			u = stored
		} else if !known || !errors.Is(err, dc.NotFound) {
			return dc.Principal{}, err
		}
	}
	p := dc.Principal{UID: u.UID, GID: u.GID, Via: &dc.Delegation{Believed: true}}
	p.Groups = slices.Concat(u.GIDs, u.GroupGIDs)
	if enforce {
		admin := slices.Contains(u.Groups, policy.AdminGroup)
		p.Via = &dc.Delegation{User: name, Subject: u.UID, Login: 1, Admin: admin}
	}
	return p, nil
}

// checkModes refuses what the policy has allowed and the modes on the path do not. It looks no further than the caller
// could with stat(2).
func (t *tree) checkModes(ctx context.Context, p dc.Principal, q question, allowed policy.Decision) policy.Decision {
	names := strings.Split(q.path, "/")
	refuse := func(depth int, f File, want dc.Right) policy.Decision {
		return policy.Decision{Why: p.Refuse("", "/dc/"+strings.Join(names[:depth], "/"), f.Perm, want).Error()}
	}
	var dir File
	depth := 0
	for f := range t.Stat(ctx, names) {
		depth++
		want := dc.MaySearch
		if depth == len(names) {
			want = rights[q.verb]
		}
		switch {
		case !f.Opaque && !p.May(f.Perm, want):
			return refuse(depth, f, want)
		case f.Opaque || depth < len(names) && (!f.IsDir || !caller(ctx).May(f.Perm, dc.MaySearch)):
			allowed.Why += "; permissions are not examined from /dc/" + strings.Join(names[:depth], "/") + " on"
			return allowed
		}
		dir = f
	}
	if creates := q.verb == dc.VerbWrite && 0 < depth && depth < len(names); creates && !p.May(dir.Perm, dc.MayWrite) {
		return refuse(depth, dir, dc.MayWrite)
	}
	return allowed
}
