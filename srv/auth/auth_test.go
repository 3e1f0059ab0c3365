package auth

import (
	"context"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

const adaUID = 1001

// A world is a leader of meta in mode enforce with the administrator root and the user ada, and the cache of its node.
// Both users have the same key.
type world struct {
	*testing.T
	s      *Service
	memory *replica.Memory
	cache  *cache.Cache
	dir    string
	signer ssh.Signer
	key    string
	cutOff bool // the cache cannot fetch
}

func inWorld(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, s: New(Config{Cluster: "c"}), dir: t.TempDir(), signer: newSigner(t)}
		w.key = string(ssh.MarshalAuthorizedKey(w.signer.PublicKey()))
		w.memory = replica.NewMemory(dc.MetaGroup, w.s.Attach(replica.Kind{
			Machine: func() storage.Machine { return forgetful{meta.New()} },
			Lead:    func(ctx context.Context, _ replica.Replica) { <-ctx.Done() },
			Applied: func(dc.GroupID, dc.Index, []any) {},
		}))
		defer w.memory.Close()
		synctest.Wait()
		first, err := Founding("root", []byte(w.key), 1)
		w.must(err)
		w.must(w.s.leader.propose(t.Context(), w.memory.NewID(), &command.MetaCommand{Op: &command.MetaCommand_Init{
			Init: &command.MetaInit{Cluster: "c", Node: &command.MetaNode{Id: 1, Name: "a"}, Auth: first},
		}}))
		w.must(w.change("mkdir users/ada"), w.change("users/ada/ctl uid 1001"), w.change("users/ada/keys "+w.key))
		w.cache = cache.Open(cache.Config{Dir: w.dir, Node: 1, Leader: w})
		go w.cache.Run(t.Context())
		w.beat()
		test(w)
	})
}

func newSigner(t *testing.T) ssh.Signer {
	_, key, _ := ed25519.GenerateKey(nil)
	signer, err := ssh.NewSignerFromKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return signer
}

func (w *world) must(errs ...error) {
	w.Helper()
	if err := errors.Join(errs...); err != nil {
		w.Fatal(err)
	}
}

func (w *world) want(err error, kind dc.Kind, text string) {
	w.Helper()
	if err == nil || dc.KindOf(err) != kind || !strings.Contains(err.Error(), text) {
		w.Errorf("got %v, want %v with %q", err, kind, text)
	}
}

func (w *world) Rules(ctx context.Context) (*dcpb.AuthRules, error) {
	if w.cutOff {
		return nil, dc.Unavailable
	}
	return w.s.Rules(ctx, &dcpb.AuthRulesRequest{})
}

func (w *world) Standing(ctx context.Context, node dc.NodeID) (*dcpb.AuthStandingReply, error) {
	return w.s.Standing(ctx, &dcpb.AuthStandingRequest{Nodes: []uint64{uint64(node)}})
}

// beat is one heartbeat, and the fetch that it may cause.
func (w *world) beat() {
	reply := &dcpb.MetaHeartbeatReply{}
	w.must(w.s.Heartbeat(w.Context(), 1, w.cache.HasLogins(), reply))
	w.cache.Hear(time.Now(), reply)
	synctest.Wait()
}

func (w *world) header(p dc.Principal) *dcpb.Header {
	id := w.memory.NewID()
	return &dcpb.Header{
		Principal: rpc.PrincipalHeader(p), Client: id.Client, Seq: id.Seq, Done: id.Done, IssuedMs: id.Issued,
	}
}

// request reads "mkdir PATH", "rm PATH" or "PATH TEXT".
func (w *world) request(p dc.Principal, line string) *dcpb.AuthChangeRequest {
	first, rest, _ := strings.Cut(line, " ")
	if first == "mkdir" || first == "rm" {
		return &dcpb.AuthChangeRequest{Header: w.header(p), Path: rest, Make: first == "mkdir", Remove: first == "rm"}
	}
	return &dcpb.AuthChangeRequest{Header: w.header(p), Path: first, Text: []byte(rest)}
}

func (w *world) changeAs(p dc.Principal, line string) error {
	_, err := w.s.Change(w.Context(), w.request(p, line))
	return err
}

func (w *world) change(line string) error { return w.changeAs(dc.System(1), line) }

func (w *world) statement(uid uint32, user string) account.Statement {
	time.Sleep(time.Millisecond)
	return account.Statement{
		Cluster: "c", Node: 1, LocalUID: uid, User: user, Issued: time.Now(), Expires: time.Now().Add(time.Hour),
	}
}

func (w *world) send(s account.Statement, signer ssh.Signer) error {
	signature, err := account.Sign(signer, s.Encode())
	w.must(err)
	_, err = w.s.Login(w.Context(), &dcpb.AuthLoginRequest{
		Header: w.header(dc.System(1)), Statement: s.Encode(), Signature: signature,
	})
	return err
}

func (w *world) login(uid uint32, user string) dc.Principal {
	w.Helper()
	w.must(w.send(w.statement(uid, user), w.signer))
	w.beat()
	return w.caller(uid)
}

func (w *world) caller(uid uint32) dc.Principal {
	return w.cache.Identify(dc.Principal{UID: uid, GID: 5, Node: 1})
}

func (w *world) read(p dc.Principal) error { return w.cache.Authorize(p, dc.VerbRead, "kv/t") }

func TestWhoALoginMakesOfALocalUID(t *testing.T) {
	inWorld(t, func(w *world) {
		w.want(w.read(w.caller(0)), dc.Denied, "not logged in")
		if p := w.login(adaUID, "ada"); p.UID != adaUID || p.GID != adaUID || p.Groups == nil || p.NeedsModes() {
			w.Errorf("ada: %+v %+v", p, p.Via)
		}
		asAda := w.login(0, "ada")
		if asAda.UID != adaUID || !asAda.NeedsModes() || asAda.Privileged() || w.read(asAda) != nil {
			w.Errorf("root as ada: %+v %+v", asAda, asAda.Via)
		}
		w.want(w.changeAs(asAda, "ctl mode open"), dc.Denied, "administrator")
		root := w.login(0, "root")
		w.want(w.read(asAda), dc.Denied, "has ended")
		w.want(w.changeAs(root, "reset-admin/eve "+w.key), dc.NotOwner, "")
		w.must(w.changeAs(root, "ctl mode open"))
		w.beat()
		if p := w.caller(7); !p.Via.Believed || w.read(p) != nil {
			w.Errorf("in mode open: %+v", p.Via)
		}
	})
}

func TestOnlyAFreshStatementOfThisNodeLogsIn(t *testing.T) {
	inWorld(t, func(w *world) {
		for why, spoil := range map[string]func(*account.Statement){
			"another cluster": func(s *account.Statement) { s.Cluster = "d" },
			"another node":    func(s *account.Statement) { s.Node = 2 },
			"within 2m":       func(s *account.Statement) { s.Issued = s.Issued.Add(-3 * time.Minute) },
			"not issued":      func(s *account.Statement) { s.Issued = s.Issued.Add(3 * time.Minute) },
			"no such user":    func(s *account.Statement) { s.User = "eve" },
			"only that uid":   func(s *account.Statement) { s.LocalUID = 7 },
		} {
			s := w.statement(adaUID, "ada")
			spoil(&s)
			w.want(w.send(s, w.signer), dc.Denied, why)
		}
		s := w.statement(adaUID, "ada")
		w.want(w.send(s, newSigner(w.T)), dc.Denied, "not signed")
		w.must(w.send(s, w.signer))
		_, err := w.s.Logout(w.Context(), &dcpb.AuthLogoutRequest{
			Header: w.header(dc.System(1)), LocalUid: new(s.LocalUID),
		})
		w.must(err)
		time.Sleep(time.Minute)
		w.login(0, "root") // sweeps old records
		w.want(w.send(s, w.signer), dc.Denied, "used already")
	})
}

func TestAnEndedLoginStaysEnded(t *testing.T) {
	inWorld(t, func(w *world) {
		for _, steps := range [][]string{
			{"users/ada/ctl disable", "users/ada/ctl enable"},
			{"users/ada/keys ", "users/ada/keys " + w.key},
			{"users/ada/ctl uid 7", "users/ada/ctl uid 1001"},
			{"rm users/ada", "mkdir users/ada", "users/ada/ctl uid 1001", "users/ada/keys " + w.key},
		} {
			ada := w.login(adaUID, "ada")
			w.must(w.read(ada))
			for _, step := range steps {
				w.must(w.change(step))
				w.beat()
				w.want(w.read(ada), dc.Denied, "has ended")
			}
		}
		w.must(w.change("groups/admin root\nada"))
		admin := w.login(adaUID, "ada")
		w.must(w.cache.Authorize(admin, dc.VerbAdmin, ""), w.change("groups/admin root"))
		w.beat()
		w.want(w.read(admin), dc.Denied, "has ended or changed")
		w.must(w.read(w.caller(adaUID)))
	})
}

func TestANodeThatCannotConfirmItsLoginsStopsWithinTheLease(t *testing.T) {
	inWorld(t, func(w *world) {
		ada := w.login(adaUID, "ada")
		generation := w.cache.Generation()
		w.cutOff = true
		for range 30 { // heartbeats alone keep a login
			time.Sleep(time.Second)
			w.beat()
		}
		if w.must(w.read(ada)); w.cache.Generation() != generation {
			w.Error("heartbeats have changed the generation")
		}
		w.must(w.change("users/ada/ctl disable"))
		changed := w.cache.Changed()
		for range dc.LoginLease / time.Second {
			time.Sleep(time.Second)
			w.beat()
		}
		<-changed
		w.want(w.read(ada), dc.Unavailable, "could not confirm")
		w.must(w.cache.Authorize(ada, dc.VerbRead, "log/all"))
		time.Sleep(time.Hour)
		w.want(w.cache.Authorize(ada, dc.VerbRead, "log/all"), dc.Denied, "has ended")
	})
}

func TestANodeThatRestartsWithoutALeaderSaysThatItKnowsNoLogins(t *testing.T) {
	inWorld(t, func(w *world) {
		w.login(adaUID, "ada")
		w.cache = cache.Open(cache.Config{Dir: w.dir, Node: 1, Leader: w})
		w.want(w.read(w.caller(adaUID)), dc.Denied, "knows no logins")
		go w.cache.Run(w.Context())
		w.beat()
		w.must(w.read(w.caller(adaUID)))
	})
}

func TestACarriageReturnEndsALine(t *testing.T) {
	inWorld(t, func(w *world) {
		for _, end := range []string{"\r", "\r\n"} {
			w.must(w.change("policy "), w.change("groups/staff root"+end+"ada"+end))
			w.must(w.change("policy # payroll" + end + "deny group:staff read /dc/kv" + end))
			w.want(w.read(w.login(adaUID, "ada")), dc.Denied, "line 2")
		}
	})
}

func TestRefusedChanges(t *testing.T) {
	inWorld(t, func(w *world) {
		w.must(w.change("groups/staff ada"), w.change("policy deny user:ada read /dc/kv\ndeny group:staff exec /dc"))
		for _, line := range []string{"rm users/root", "users/root/ctl disable", "users/root/keys #", "groups/admin "} {
			w.want(w.change(line), dc.Busy, "lock out")
		}
		w.want(w.change("rm users/ada"), dc.Busy, "line 1")
		w.want(w.change("rm groups/staff"), dc.Busy, "line 2")
		w.want(w.change("policy \nallow"), dc.Invalid, "line 2")
		w.want(w.change("users/ada/keys from=\"a\" "+w.key), dc.Invalid, "options")
		w.want(w.change("users/ada/ctl uid 0"), dc.Exists, "root")
		w.want(w.change("users/ada/ctl max-priority 101"), dc.Invalid, "0 to 100")
		w.want(w.change("mkdir users/1a"), dc.Invalid, "invalid name")
		w.want(w.change("mkdir users/ada"), dc.Exists, "")
		w.must(w.change("ctl mode open"), w.change("groups/admin "))
		w.want(w.change("ctl mode enforce"), dc.Busy, "lock out")

		again := w.request(dc.System(1), "mkdir users/bob")
		for range 2 {
			_, err := w.s.Change(w.Context(), again)
			w.must(err)
		}
		w.s.cfg.Formats = dc.Formats{}.With(dc.Format012, func() error { return dc.Unsupported })
		w.want(w.change("mkdir users/eve"), dc.Unsupported, "")
		w.want(w.send(w.statement(adaUID, "ada"), w.signer), dc.Unsupported, "")
	})
}

func TestRulesOutliveARestartAndADamagedFileLetsNobodyIn(t *testing.T) {
	inWorld(t, func(w *world) {
		w.must(w.change("ctl mode open"), w.change("groups/staff ada"), w.change("policy deny group:staff read kv"))
		w.beat()
		w.cache = cache.Open(cache.Config{Dir: w.dir, Node: 1, Leader: w})
		w.want(w.read(w.caller(adaUID)), dc.Denied, "line 1")
		w.must(w.read(w.caller(7)))

		w.must(os.WriteFile(filepath.Join(w.dir, "auth"), nil, 0o600))
		w.cache = cache.Open(cache.Config{Dir: w.dir, Node: 1, Leader: w})
		w.want(w.read(dc.Principal{UID: 7, Node: 1, Job: "j"}), dc.Denied, "damaged")
		go w.cache.Run(w.Context())
		w.beat()
		w.must(w.read(w.caller(7)))
	})
}

func TestAJobGetsTheSecretsThatItsSubmitterMayUse(t *testing.T) {
	inWorld(t, func(w *world) {
		_, err := w.s.PutSecret(w.Context(), &dcpb.AuthPutSecretRequest{
			Header: w.header(w.login(adaUID, "ada")), Name: "db", Value: []byte("value"),
		})
		w.must(err)
		deliver := func(submitter uint32) error {
			w.s.cfg.Placed = func(context.Context, ...dc.NodeID) ([]*work.Placed, error) {
				return []*work.Placed{{
					Node: 1, Job: 9, Name: "web", Owner: &work.Owner{Uid: submitter}, Secrets: []string{"db"},
				}}, nil
			}
			reply, err := w.s.Secrets(w.Context(), &dcpb.AuthJobRequest{Header: w.header(dc.System(1)), Job: 9})
			if err == nil && string(reply.Values["db"]) != "value" {
				w.Errorf("the job gets %q", reply.Values)
			}
			return err
		}
		w.must(deliver(adaUID), w.change("policy deny group:all read /dc/auth"), deliver(0))
		w.want(deliver(adaUID), dc.Denied, "line 1")
		w.must(w.change("policy deny job:web read /dc/auth/secrets"))
		w.want(deliver(0), dc.Denied, "line 1")
		w.must(w.change("policy "), w.change("users/ada/ctl disable"))
		w.want(deliver(adaUID), dc.Denied, "disabled")
	})
}

func TestARecoveredPolicyMayExceedTheLimitOfAWrittenOne(t *testing.T) {
	const line = "deny user:7 read /dc/kv\n"
	text := strings.Repeat(line, dc.MaxPolicyBytes/len(line)+1)
	st := newState(&command.MetaAuth{Enforce: true, Policy: text})
	key := ssh.MarshalAuthorizedKey(newSigner(t).PublicKey())
	reset := &dcpb.AuthChangeRequest{Path: resetAdminDir + "/ada", Text: key}
	if err := errors.Join(st.apply(reset, dc.System(1), nil), st.checkLockout(), st.compile(1)); err != nil {
		t.Errorf("reset-admin: %v", err)
	}
	write := &dcpb.AuthChangeRequest{Path: "policy", Text: []byte(text)}
	if err := st.apply(write, dc.System(1), nil); !errors.Is(err, dc.TooLarge) {
		t.Errorf("writing it: got %v, want too large", err)
	}
}
