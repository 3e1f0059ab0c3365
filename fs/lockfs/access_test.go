package lockfs_test

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"missingos/fs"
	"missingos/fs/lockfs"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/rpc"
)

// users gives a script three users: ann, ben who is in ann's group by a supplementary group, and eve. Each takes a
// command line. txn prints the results of a transaction, or the error; replay prints the events since a revision.
const users = `
txn() {
	exec 3<>.dc/txn; echo "$1" >&3
	cat <&3 2>&1 | sed -E 's/.*"results"://; s/,"(version|created)":[0-9]+//g; s/^cat: -: //'
}
replay() { exec 3<>.dc/watch; echo "from=$1 before" >&3; follow; }
follow() {
	sed -u '/"path":"end"/Q' <&3 2>&1 |
		sed -E 's/"(revision|version|time)":("[^"]*"|[0-9]+),?//g; s/,}/}/g; s/["{}]//g; s/,$//'
}
export -f txn replay follow
ann() { setpriv --reuid 1001 --regid 2001 --clear-groups bash -c "$*"; }
ben() { setpriv --reuid 1002 --regid 2002 --groups 2001 bash -c "$*"; }
eve() { setpriv --reuid 1003 --regid 2003 --clear-groups bash -c "$*"; }
revision() { awk '$1 == "revision" {print $2}' .dc/stat; }
umask 022
`

// mountForUsers mounts a store where every user can reach it.
func mountForUsers(t *testing.T, gate dc.Gate) *member {
	t.Helper()
	return mountForUsersOn(t, gate, func(l *client.Lock) lockfs.Store { return l })
}

func mountForUsersOn(t *testing.T, gate dc.Gate, wrap func(*client.Lock) lockfs.Store) *member {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can act as other users")
	}
	kind := lock.New(lock.Config{Format012: gate, Format013: gate}).Kind()
	m := &member{wire: &wire{Local: rpc.NewLocal()}}
	kind.Register(m.wire.Local)
	t.Cleanup(replica.NewMemory(group, kind).Close)
	m.lock = client.NewLock(client.New(client.Config{Node: 1, Nodes: m.wire, Directory: m.wire, Format012: gate}))
	tmp := t.TempDir()
	if err := os.Chmod(filepath.Dir(tmp), 0o755); err != nil {
		t.Fatal(err)
	}
	rooms := map[string]synth.Dir{"lock": lockfs.New(wrap(m.lock))}
	mounted, err := fs.Mount(fs.Config{Mountpoint: filepath.Join(tmp, "dc"), Node: 1, Rooms: rooms})
	if err != nil {
		t.Skipf("cannot mount here: %v", err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := mounted.Unmount(ctx); err != nil {
			t.Errorf("unmount: %v", err)
		}
		_ = m.lock.Close(ctx)
	})
	m.dir = mounted.Path()
	return m
}

const denied = "Permission denied"

func TestTransactionsObeyModes(t *testing.T) {
	shut := func() error { return dc.Errorf(dc.Unsupported, "", "", "a node runs 0.11") }
	for name, gate := range map[string]dc.Gate{"as applied": nil, "at the leader": shut} {
		t.Run(name, func(t *testing.T) {
			m := mountForUsers(t, gate)
			m.expect(t, users+`ann 'mkdir d; mkdir -m 700 closed; mkdir -m 711 blind; mkdir -m 770 team
				for f in top d/{pub,own,grp,not} closed/f blind/f; do printf v > $f; done
				chmod 600 d/own; chmod 660 d/grp; chmod 604 d/not; chmod 666 top closed/f'`, "")
			for _, c := range []struct{ who, request, want string }{
				{"eve", `{"do":[{"get":"d/pub"}]}`, `[{"path":"d/pub","value":"v"}]}`},
				{"eve", `{"do":[{"get":"blind/f"}]}`, `[{"path":"blind/f","value":"v"}]}`},
				{"ben", `{"do":[{"get":"d/grp"}]}`, `[{"path":"d/grp","value":"v"}]}`},
				{"ann", `{"do":[{"get":"closed/f"}]}`, `[{"path":"closed/f","value":"v"}]}`},
				{"eve", `{"do":[{"get":"d/own"}]}`, denied},
				{"eve", `{"do":[{"get":"d/grp"}]}`, denied},
				{"ben", `{"do":[{"get":"d/not"}]}`, denied},
				{"eve", `{"do":[{"get":"closed/f"}]}`, denied},
				{"eve", `{"do":[{"get":"closed/none"}]}`, denied},
				{"eve", `{"do":[{"list":"blind"}]}`, denied},
				{
					"eve", `{"do":[{"list":"d","after":"not"}]}`,
					`[{"path":"d","dir":true,"files":[{"path":"d/own","denied":true},{"path":"d/pub","value":"v"}]}]}`,
				},
				{"eve", `{"if":[{"path":"d/own","present":true}]}`, `[]}`},
				{"eve", `{"if":[{"path":"d/own","value":"v"}]}`, denied},
				{"eve", `{"if":[{"path":"closed/f","absent":true}]}`, denied},
				{"eve", `{"do":[{"put":"d/pub","value":"x"}]}`, denied},
				{"eve", `{"do":[{"append":"closed/f","value":"x"}]}`, denied},
				{"eve", `{"do":[{"put":"d/new","value":"x"}]}`, denied},
				{"eve", `{"do":[{"mkdir":"d/new"}]}`, denied},
				{"eve", `{"do":[{"delete":"d/pub"}]}`, denied},
				{"eve", `{"do":[{"delete":"top"}]}`, denied}, // the root is sticky
				{"eve", `{"do":[{"put":"top","value":"x"},{"put":"d/pub","value":"x"}]}`, denied},
				{"eve", `{"if":[{"path":"top","absent":true}],"else":[{"get":"d/own"}]}`, denied},
				{"eve", `{"if":[{"path":"top","present":true}],"else":[{"get":"d/own"}]}`, `[]}`},
				{"ben", `{"do":[{"append":"d/grp","value":"+"},{"mkdir":"team/b"},{"put":"team/b/f","value":"x"}]}`, `[]}`},
			} {
				m.expect(t, users+`export R='`+c.request+`'; `+c.who+` 'txn "$R"'`, c.want)
			}
			m.expect(t, `cat top d/{pub,grp} closed/f; echo; ls d; stat -c '%a %u %g' team/b team/b/f`,
				"vvv+v\ngrp\nnot\nown\npub\n755 1002 2002\n644 1002 2002")
		})
	}
}

func TestThePastObeysItsOwnModesAndTodays(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		mkdir later gone; mkdir -m 700 earlier earlier/sub; chmod 755 earlier/sub
		for f in pub team was is removed later/f gone/f earlier/sub/f; do echo $f > $f; done
		chmod 600 was; chgrp 2001 team; chmod 640 team
		r=$(revision)
		chmod 644 was; chmod 600 is removed; chmod 700 later gone; chmod 755 earlier; rm -r removed gone
		for f in .dc/at/$r/{pub,team,was,is,removed,later/f,gone/f} earlier/sub/.dc/at/$r/f; do
			eve cat $f 2>&1 | sed 's/.*: //'
		done | uniq -c
		eve ls .dc/at/$r/later 2>&1 | sed 's/.*: //'
		ben cat .dc/at/$r/team; cat .dc/at/$r/removed`,
		"1 pub\n      7 "+denied+"\n"+denied+"\nteam\nremoved")
}

func TestStaleReadsObeyModes(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`echo pub > pub; echo x > own; echo x > drop; chmod 600 own; chmod 200 drop
		eve cat .dc/stale/{pub,own,drop} 2>&1 | sed 's/.*: //'`, "pub\n"+denied+"\n"+denied)
	m.expect(t, users+`stat -c %a .dc/{stale,at/$(revision)}/{pub,own,drop} | xargs`, "444 400 0 444 400 0")
}

func TestCloseReportsTheRefusalOfATransactionWhoseAnswerCannotBeRead(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`ann 'printf 1 > f'; export R='{"do":[{"append":"f","value":"+"}]}'
		for who in eve ann; do $who 'echo "$R" | tee .dc/txn 2>&1 >/dev/null'; echo $?; done; cat f`,
		"tee: .dc/txn: "+denied+"\n1\n0\n1+")
}

func TestAWatchTellsOnlyWhatItsReaderMayRead(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		put() { (txn '{"do":[{"put":"'$1'","value":"'$2'"}]}') >/dev/null; }
		mkdir -m 700 closed; put pub 1; put own 1; put opened secret; chmod 600 own opened
		r=$(($(revision) + 1))
		put pub 2; put own secret; put closed/f secret; flock own true; rm own
		mv closed moved; rm -r moved
		put opened secret; chmod 644 opened; put end 1
		eve replay $r`, `
op:put,path:pub,value:2,before:value:1
op:delete,path:own
op:rmdir,path:closed,before:dir:true
op:mkdir,path:moved,mode:0700,before:absent:true
op:rmdir,path:moved,before:dir:true
op:attr,path:opened,mode:0644`)
}

func TestAnOpenWatchObeysALaterChmod(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		mkdir d; printf 1 > d/a; printf 1 > d/b
		exec 4< <(eve 'exec 3<>.dc/watch; echo path=d progress format=text >&3; exec cat <&3' 2>&1)
		next() { read -r -u 4 _ line; echo "${line/ version=* value/}"; }
		next; printf 2 > d/a; next
		chmod 600 d/a; next; printf secret > d/a; printf 2 > d/b; next
		chmod 700 d; printf secret > d/b; next
		eve 'exec 3<>.dc/watch; echo path=d/b >&3; cat <&3' 2>&1; true`, `
progress
put /d/a="2"
attr /d/a
put /d/b="2"
-: Permission denied
cat: -: Permission denied`)
}

func TestLocksAreListedForWhoMayReadTheirFiles(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		mkdir -m 700 closed; exec 5>pub 6>own 7>closed/f 8>team
		chmod 600 own; chgrp 2001 team; chmod 640 team; for fd in 5 6 7 8; do flock $fd; done
		for who in eve ben eval; do $who cut -f1 .dc/locks | xargs; done`, "pub\npub team\nclosed/f own pub team")
}

func TestSettingsAreCheckedByTheService(t *testing.T) {
	shut := func() error { return dc.Errorf(dc.Unsupported, "", "", "a node runs 0.11") }
	for _, gate := range []dc.Gate{nil, shut} {
		m := mountForUsers(t, gate)
		m.expect(t, users+`ann 'mkdir -m 777 d; echo ephemeral > d/.dc/ctl; cat d/.dc/ctl'`, "ephemeral on")
		eve := dc.WithPrincipal(t.Context(), dc.Principal{UID: 1003, GID: 2003})
		for want, errs := range map[dc.Kind][]error{
			dc.NotOwner: {m.lock.SetEphemeral(eve, "d", false)},
			dc.Denied:   {m.lock.SetDelay(eve, time.Minute), m.lock.Compact(eve, 1)},
		} {
			for _, err := range errs {
				if err == nil || dc.KindOf(err) != want {
					t.Errorf("got %v, want %v", err, want)
				}
			}
		}
	}
}

// A lateChmod is a store in which root closes a path just after the kernel has allowed a change.
type lateChmod struct {
	*client.Lock
	closed *atomic.Pointer[string]
}

func (s lateChmod) after(ctx context.Context) context.Context {
	if path := s.closed.Swap(nil); path != nil {
		_ = s.Lock.SetAttr(dc.WithPrincipal(ctx, dc.System(1)), *path, new(uint32(0o755)), new(uint32(0)), nil, nil)
	}
	return ctx
}

func (s lateChmod) Create(ctx context.Context, path string, exclusive bool, mode uint32) (client.LockFile, error) {
	return s.Lock.Create(s.after(ctx), path, exclusive, mode)
}

func (s lateChmod) Put(ctx context.Context, path string, p client.LockPut) (client.LockFile, error) {
	return s.Lock.Put(s.after(ctx), path, p)
}

func (s lateChmod) Remove(ctx context.Context, path string, dir bool) error {
	return s.Lock.Remove(s.after(ctx), path, dir)
}

func (s lateChmod) Mkdir(ctx context.Context, path string, mode uint32) (client.LockFile, error) {
	return s.Lock.Mkdir(s.after(ctx), path, mode)
}

func (s lateChmod) Rename(ctx context.Context, from, to string, noReplace bool) error {
	return s.Lock.Rename(s.after(ctx), from, to, noReplace)
}

func (s lateChmod) SetAttr(ctx context.Context, path string, mode, uid, gid *uint32, mtime *time.Time) error {
	return s.Lock.SetAttr(s.after(ctx), path, mode, uid, gid, mtime)
}

func TestAChmodStopsAChangeThatTheKernelHasAllowed(t *testing.T) {
	for _, c := range []struct{ call, closed, want string }{
		{"unlink d/f", "d", denied},
		{"rmdir d/sub", "d", denied},
		{"mkdir d/new", "d", denied},
		{": > d/new", "d", denied},
		{"mv d/f e/f", "d", denied},
		{"mv d/f e/f", "e", denied},
		{"mv d/sub e/sub", "d/sub", denied},
		{`perl -e "truncate(q(d/f), 0) or die qq(truncate: \$!\n)"`, "d/f", denied},
		{`perl -e "utime(undef, undef, q(d/f)) or die qq(utime: \$!\n)"`, "d/f", denied},
		{"chmod 600 d/own", "d/own", "Operation not permitted"},
	} {
		closed := &atomic.Pointer[string]{}
		m := mountForUsersOn(t, nil, func(l *client.Lock) lockfs.Store { return lateChmod{l, closed} })
		m.expect(t, users+`mkdir -m 777 d e d/sub; printf 1 | tee d/f > d/own; chmod 666 d/f; chown 1003 d/own`, "")
		closed.Store(&c.closed)
		m.expect(t, users+`eve '`+c.call+`' 2>&1 | sed 's/.*: //'; find d e | sort | xargs; cat d/f`,
			c.want+"\nd d/f d/own d/sub e\n1")
	}
}

// The state machine sees neither descriptors, working directories nor capabilities.
func TestTheCheckOfAChangeRefusesNothingThatTheKernelAllows(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		ann 'mkdir -m 770 team; mkdir -m 777 -p outer/inner; mkdir -m 1777 tmp; mkdir -m 555 fixed; touch tmp/{ann,own}'
		chown 1003 tmp/own; touch fixed/{a,b}; chown 1001:2001 fixed/b
		ben 'cd team; mkdir d; echo 1 > f; mv f d/g; truncate -s 1 d/g; chgrp 2001 d/g; touch d; rm -r d' && echo groups
		eve rm tmp/own && ann 'touch tmp/other; chmod 644 tmp/other' && chown 1003 tmp/other && ann rm -f tmp/other &&
			echo sticky
		(cd outer/inner; chmod 700 ..; eve 'echo 1 > f; chmod 600 f; mv f g; rm g; mkdir d; rmdir d') && echo cwd
		capable() { setpriv --reuid 1003 --regid 2003 --clear-groups --inh-caps +$1 --ambient-caps +$1 "${@:2}"; }
		capable dac_override rm -f fixed/a && capable fowner chmod 600 tmp/ann && capable chown chown 1002 tmp/ann &&
			echo capabilities
		ann 'unshare -r true' 2>/dev/null && ann unshare -r rm fixed/b || rm fixed/b
		ann '(umask 277; echo once > ro); cat ro'
		touch f; chmod 4666 f; exec 3<>f; chmod 4600 f
		eve 'perl -e "truncate(STDOUT, 4) or die; syswrite(STDOUT, q(kept)) or die" >&3'; cat f`,
		"groups\nsticky\ncwd\ncapabilities\nonce\nkept")
}

func TestTransactionsObeyTheUmask(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		for mask in 077 027 000; do
			export R='{"do":[{"mkdir":"'$mask'"},{"put":"'$mask'/f","value":"x"}]}'
			eve "umask $mask;" 'txn "$R"' > /dev/null; stat -c %a $mask $mask/f
		done | xargs`, "700 600 750 640 755 644")
}

func TestThePastOfAFileObeysItsModeUnderAnotherName(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		first=$(($(revision) + 1))
		mkdir -m 700 private; mkdir moved remade open
		for f in renamed twice hidden removed replaced public new {moved,remade,open}/f; do printf $f > $f; done
		r=$(revision)
		mv renamed b; chmod 600 b
		mv twice c; printf 2 > c; mv c d; chmod 600 d; rm d
		mv hidden private/
		for i in {1..40}; do printf $i > removed; done; chmod 600 removed; rm removed; touch removed; rm removed
		touch removed
		chmod 600 replaced; mv new replaced
		mv moved e; chmod 700 e
		rm remade/f; chmod 700 remade; rmdir remade; mkdir remade
		mv public g; mv g public; mv public h; mv open still; touch end
		for f in renamed twice hidden removed replaced {moved,remade}/f public new open/f; do
			eve cat .dc/at/$r/$f 2>&1 | sed 's/.*: //'; echo
		done | grep . | uniq -c
		eve replay $first | grep -oE 'value:[a-z0-9/]+' | sort -u | xargs`,
		"7 "+denied+"\n      1 public\n      1 new\n      1 open/f\nvalue:new value:open/f value:public")
}

func TestThePastOfAFileIsNotJudgedByAnotherOfItsTransaction(t *testing.T) {
	m := mountForUsers(t, nil)
	m.expect(t, users+`
		(txn '{"do":[{"put":"x","value":"x"},{"put":"y","value":"y"},{"put":"z","value":"z"}]}') > /dev/null
		r=$(revision)
		chmod 600 x; mv y x
		mv z hidden; chmod 600 hidden; mv x z; mv z x
		for f in x y z; do eve cat .dc/at/$r/$f 2>&1 | sed 's/.*: //'; echo; done | grep .`,
		denied+"\ny\n"+denied)
}
