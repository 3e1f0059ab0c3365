package data_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
)

// fixedPolicy is a node's policy that a test sets.
type fixedPolicy struct{ rules atomic.Pointer[policy.Rules] }

func (f *fixedPolicy) Rules() *policy.Rules { return f.rules.Load() }

func (f *fixedPolicy) Authorize(p dc.Principal, verb dc.Verb, path string) error {
	return f.decide(p, verb, path, false)
}

func (f *fixedPolicy) AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error {
	return f.decide(p, verb, path, true)
}

func (f *fixedPolicy) decide(p dc.Principal, verb dc.Verb, path string, below bool) error {
	if d := f.Rules().Decide(p, verb, path, below); !d.Allow {
		return dc.Errorf(dc.Denied, "", path, "%s", d.Why)
	}
	return nil
}

// A guardedTree has every directory in one of three groups, and knows its files by path.
type guardedTree struct {
	t      *testing.T
	c      *datatest.Cluster
	d      *client.Data
	policy fixedPolicy
	inos   map[string]file.Ino
}

const guardedUID = 1001

func newGuardedTree(t *testing.T) *guardedTree {
	c := datatest.New(t, 1, datatest.Groups(3))
	g := &guardedTree{t: t, c: c, d: c.Client(1), inos: map[string]file.Ino{"": file.Root}}
	c.Service.SetAccess(data.AccessConfig{
		Auth: &g.policy, Leaders: g.d, Now: time.Now, Worker: func(dc.NodeID) (_, _ bool) { return false, true },
	})
	return g
}

func (g *guardedTree) must(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

func (g *guardedTree) split(path string) (file.Ino, string) {
	i := strings.LastIndexByte(path, '/')
	return g.inos[path[:max(i, 0)]], path[i+1:]
}

// make makes a file of root.
func (g *guardedTree) make(path string, mode uint32) file.Ino {
	g.t.Helper()
	dir, name := g.split(path)
	open := mode&file.TypeMask != file.Dir
	a, _, err := g.d.Make(g.t.Context(), file.Make{Dir: dir, Name: name, Mode: mode, Open: open})
	g.must(err)
	g.inos[path] = a.Ino
	return a.Ino
}

func (g *guardedTree) link(ino file.Ino, path string) {
	g.t.Helper()
	dir, name := g.split(path)
	_, err := g.d.Link(g.t.Context(), ino, dir, name)
	g.must(err)
}

func (g *guardedTree) chmod(path string, mode uint32) {
	g.t.Helper()
	_, err := g.d.SetAttr(g.t.Context(), g.inos[path], file.SetAttr{Mode: &mode})
	g.must(err)
}

// onWorker is a user whom a worker has been verified to speak for.
func onWorker(only ...dc.Grant) dc.Principal {
	via := &dc.Delegation{Subject: guardedUID, Login: 1, Worker: true, Narrowed: only != nil, Only: only}
	return dc.Principal{UID: guardedUID, GID: guardedUID, Node: 1, Via: via}
}

func (g *guardedTree) permit(p dc.Principal, ino file.Ino, want file.Rights) (string, error) {
	return g.d.Permit(dc.WithPrincipal(g.t.Context(), p), file.Access{Ino: ino, Want: want})
}

func (g *guardedTree) expect(what string, p dc.Principal, ino file.Ino, want file.Rights, path string, refusal error) {
	g.t.Helper()
	got, err := g.permit(p, ino, want)
	if got != path || (err == nil) != (refusal == nil) || err != nil && dc.KindOf(err) != dc.KindOf(refusal) {
		g.t.Errorf("%s: got %q, %v; want %q, %v", what, got, err, path, refusal)
	}
}

func TestAFileIsReachedThroughAllDirectoriesAboveIt(t *testing.T) {
	t.Parallel()
	g := newGuardedTree(t)
	path, groups := "top", map[int]bool{}
	for i := range 12 {
		groups[g.d.GroupOf(g.make(path, file.Dir|0o711).Slot())] = true
		path += fmt.Sprint("/d", i)
	}
	if len(groups) < 2 {
		t.Fatal("the directories lie in one group")
	}
	ino := g.make(path, file.Regular|0o644)
	g.chmod("top", 0o700)
	g.expect("below a private directory", onWorker(), ino, file.MayRead, "", dc.Denied)
	member := dc.Principal{UID: guardedUID, Node: 1}
	g.expect("on a member, whose kernel checks modes", member, ino, file.MayRead, "data/"+path, nil)
	g.chmod("top", 0o711)
	g.expect("at once after a chmod that allows it", onWorker(), ino, file.MayRead, "", nil)
	g.expect("for writing", onWorker(), ino, file.AsOpen|file.MayWrite, "", dc.Denied)
	g.chmod("top", 0o700)
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		if _, err := g.permit(onWorker(), ino, file.MayRead); dc.KindOf(err) == dc.Denied {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("long after a chmod that forbids it: %v", err)
		}
	}
}

func TestOneLinkMustBeReachedAndNoneDenied(t *testing.T) {
	t.Parallel()
	g := newGuardedTree(t)
	g.make("private", file.Dir|0o700)
	g.make("a", file.Dir|0o755)
	g.make("b", file.Dir|0o755)
	ino := g.make("private/f", file.Regular|0o644)
	g.link(ino, "private/g")
	g.expect("two private names", onWorker(), ino, file.MayRead, "", dc.Denied)
	g.link(ino, "a/f")
	g.expect("a public name", onWorker(), ino, file.MayRead, "data/a/f", nil)
	g.expect("outside the grants", onWorker(dc.Grant{Path: "data/b"}), ino, file.MayRead, "", dc.Denied)
	g.link(ino, "b/f")
	g.expect("one name inside the grants", onWorker(dc.Grant{Path: "data/b"}), ino, file.MayRead, "data/b/f", nil)
	for _, dir := range []string{"a", "b", "private"} {
		g.policy.rules.Store(policy.MustNew(false, "deny user:1001 read /dc/data/"+dir+"\n"))
		g.expect("denied in "+dir, onWorker(), ino, file.MayRead, "", dc.Denied)
	}
}

func TestAWorkerLearnsOnlyThePathsThatItsCallerCouldList(t *testing.T) {
	t.Parallel()
	g := newGuardedTree(t)
	g.make("d", file.Dir|0o755)
	g.make("d/unlisted", file.Dir|0o711)
	ino, below := g.make("d/payroll", file.Regular|0o666), g.make("d/unlisted/f", file.Regular|0o666)
	g.expect("in a readable directory", onWorker(), ino, 0, "data/d/payroll", nil)
	g.expect("in a directory that it can only search", onWorker(), below, file.MayRead, "", nil)
	hidden := func(what string, p dc.Principal) {
		g.expect(what, p, ino, 0, "", nil)
		_, err := g.permit(p, ino, file.MayRead)
		if !errors.Is(err, dc.Denied) || strings.Contains(err.Error(), "payroll") {
			t.Errorf("%s: got %v, want a refusal without the name", what, err)
		}
	}
	hidden("outside the grants", onWorker(dc.Grant{Path: "data/other"}))
	g.policy.rules.Store(policy.MustNew(false, "deny user:1001 read /dc/data/d\n"))
	hidden("under a rule", onWorker())
	g.expect("under a rule that allows writing", onWorker(), ino, file.MayWrite, "", nil)
}

func TestAFileWithoutANameIsJudgedByWhereItWas(t *testing.T) {
	t.Parallel()
	g, ctx := newGuardedTree(t), t.Context()
	dir := g.make("d", file.Dir|0o755)
	roots, own := g.make("d/roots", file.Regular|0o644), g.make("d/own", file.Regular|0o444)
	_, err := g.d.SetAttr(ctx, own, file.SetAttr{UID: new(uint32(guardedUID))})
	g.must(err)
	g.expect("its owner opens it", onWorker(), own, file.MayWrite, "", dc.Denied)
	g.expect("its owner has it open", onWorker(), own, file.AsOpen|file.MayWrite, "data/d/own", nil)
	for _, name := range []string{"roots", "own"} {
		_, err := g.d.Unlink(ctx, dir, name, false)
		g.must(err)
	}
	g.expect("unlinked", onWorker(), roots, file.MayRead, "data/d/roots", nil)
	_, err = g.d.Unlink(ctx, file.Root, "d", true)
	g.must(err)
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		g.must(g.d.Report(ctx))
		if _, err := g.d.Stat(ctx, dir, uint32(file.MayRead)); dc.KindOf(err) == dc.Stale {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("the directory is not purged: %v", err)
		}
	}
	g.expect("without its directory", onWorker(), roots, file.MayRead, "", dc.Stale)
	g.expect("its owner, without its directory", onWorker(), own, file.AsOpen|file.MayWrite, "", nil)
}

// A client that is told dc.WrongEpoch repeats a change under a new request id, so only the log may tell it that.
func TestTheGuardAsksTheGroupThatHasAFile(t *testing.T) {
	t.Parallel()
	g := newGuardedTree(t)
	g.make("d", file.Dir|0o755)
	shared, private := g.make("d/shared", file.Regular|0o666), g.make("d/private", file.Regular|0o644)
	check := func(ctx context.Context, group int, ino file.Ino) error {
		return g.c.Service.Guard()[dcpb.Data_Append_FullMethodName].Check(ctx, &guard.Call{
			Who: onWorker(), Group: datatest.Group + dc.GroupID(group), Worker: true, Modes: true,
			Request: &dcpb.DataAppendRequest{Ino: uint64(ino), Inline: []byte("x")},
		})
	}
	for group := range 3 {
		if err := check(t.Context(), group, shared); err != nil {
			t.Errorf("data/%d about a file that all may write: %v", group, err)
		}
		if err := check(t.Context(), group, private); dc.KindOf(err) != dc.Denied {
			t.Errorf("data/%d about root's file: %v", group, err)
		}
	}
}

func TestPermitSeesModesThatAreNotWrittenBackYet(t *testing.T) {
	for _, closed := range []string{"d/f", "d"} {
		g := newGuardedTree(t)
		dir, f := g.make("d", file.Dir|0o755), g.make("d/f", file.Regular|0o644)
		files, ctx := g.c.Files(1), dc.WithPrincipal(t.Context(), dc.Principal{Node: 1, PID: 1})
		g.must(files.Configure(ctx, dir, file.Settings{Writeback: file.On}))
		_, err := files.SetAttr(ctx, g.inos[closed], file.SetAttr{Mode: new(uint32(0o700))})
		g.must(err)
		g.expect("after chmod of "+closed, onWorker(), f, file.MayRead, "", dc.Denied)
	}
}

func TestEveryNameOfAFileIsChecked(t *testing.T) {
	t.Parallel()
	g := newGuardedTree(t)
	g.make("private", file.Dir|0o700)
	ino := g.make("private/f", file.Regular|0o644)
	for i := range 2 * file.MaxLinksChecked {
		g.link(ino, fmt.Sprintf("private/a%03d", i))
	}
	g.link(ino, "private/z")
	member := dc.Principal{UID: guardedUID, Node: 1}
	g.policy.rules.Store(policy.MustNew(false, "deny user:1001 read /dc/data/private/z\n"))
	g.expect("under a rule on its last name", member, ino, file.MayRead, "", dc.Denied)
	g.policy.rules.Store(nil)
	for i := 0; ; i++ { // names are stored by the inode numbers of their directories
		if dir := fmt.Sprint("public", i); g.make(dir, file.Dir|0o755) > g.inos["private"] {
			g.link(ino, dir+"/f")
			g.expect("reachable by its last name", onWorker(), ino, file.MayRead, "data/"+dir+"/f", nil)
			return
		}
	}
}
