package kvfs_test

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"missingos/fs"
	"missingos/fs/kvfs"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv"
	"missingos/srv/replica"
	"missingos/srv/rpc"
)

// users gives a script three users: ann, ben who is in ann's group by a supplementary group, and eve. Each takes a
// command line. ask sends $R to a control file and prints the answer without revisions, and the error.
const users = `
plain() { sed -uE 's/,?"(revision|version)":[0-9]+//g; s/["{}]//g; s/^,//; s/^(cat|sed|bash|environment): .*: //'; }
ask() { exec 3<>.dc/$1; { echo "$R" >&3 && cat <&3; } 2>&1 | plain; }
export -f ask plain
ann() { setpriv --reuid 1001 --regid 2001 --clear-groups bash -c "$*"; }
ben() { setpriv --reuid 1002 --regid 2002 --groups 2001 bash -c "$*"; }
eve() { setpriv --reuid 1003 --regid 2003 --clear-groups bash -c "$*"; }
revision() { awk '$1 == "revision" {print $2}' .dc/stat; }
umask 022
`

// rowsOfAnn fills the table with rows that ann owns.
const rowsOfAnn = users + `ann 'mkdir d; mkdir -m 700 closed; mkdir -m 711 blind; mkdir -m 1777 tmp
	for f in pub own grp not d/f closed/f blind/f tmp/f; do printf 1 > $f; done
	chmod 600 own; chmod 660 grp; chmod 604 not; chmod 666 closed/f tmp/f'`

const denied = "Permission denied"

// tableForUsers mounts a table that ann owns and everybody may write. While shut is set, a node runs 0.11.
func tableForUsers(t *testing.T) (dir string, shut *atomic.Bool) {
	t.Helper()
	return tableForUsersOn(t, func(s *store) kvfs.Store { return s })
}

func tableForUsersOn(t *testing.T, wrap func(*store) kvfs.Store) (dir string, shut *atomic.Bool) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can act as other users")
	}
	shut = &atomic.Bool{}
	gate := func() error {
		if shut.Load() {
			return dc.Errorf(dc.Unsupported, "", "", "a node runs 0.11")
		}
		return nil
	}
	lead := &leading{}
	kind := kv.New(kv.Config{Replicas: lead, Format012: gate, Format013: gate}).Kind()
	s := &store{local: rpc.NewLocal(), lastID: 1, tables: map[string]client.Descriptor{
		"t": {Kind: "table", Name: "t", ID: 1, Group: group, UID: 1001, GID: 2001, Mode: 0o777},
	}}
	kind.Register(s.local)
	lead.Memory = replica.NewMemory(group, kind)
	t.Cleanup(lead.Close)
	c := client.New(client.Config{Node: 1, Nodes: wire{s.local}, Directory: wire{s.local}, Format012: gate})
	s.KV = client.NewKV(c, client.NewMeta(c))
	tmp := t.TempDir()
	if err := os.Chmod(filepath.Dir(tmp), 0o755); err != nil {
		t.Fatal(err)
	}
	rooms := map[string]synth.Dir{"kv": kvfs.New(wrap(s))}
	m, err := fs.Mount(fs.Config{Mountpoint: filepath.Join(tmp, "dc"), Node: 1, Rooms: rooms})
	if err != nil {
		t.Skipf("cannot mount here: %v", err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := m.Unmount(ctx); err != nil {
			t.Errorf("unmount: %v", err)
		}
	})
	return filepath.Join(m.Path(), "kv", "t"), shut
}

// A question is what one user sends to one control file, and the answer.
type question struct{ who, file, request, want string }

func askAll(t *testing.T, dir string, questions []question) {
	t.Helper()
	for _, q := range questions {
		expect(t, dir, users+"export R='"+q.request+"'; "+q.who+" ask "+q.file, q.want)
	}
}

func TestTransactionsAndLoadsObeyModes(t *testing.T) {
	const done = "succeeded:true"
	for name, old := range map[string]bool{"as applied": false, "at the leader": true} {
		t.Run(name, func(t *testing.T) {
			dir, shut := tableForUsers(t)
			shut.Store(old)
			expect(t, dir, rowsOfAnn, "")
			askAll(t, dir, []question{
				{"eve", "txn", `{"if":[{"key":"pub","value":"1"},{"key":"own","present":true}]}`, done},
				{"eve", "txn", `{"if":[{"key":"own","value":"1"}]}`, denied},
				{"ben", "txn", `{"if":[{"key":"not","value":"1"}]}`, denied},
				{"eve", "txn", `{"if":[{"key":"closed/none","absent":true}]}`, denied},
				{"eve", "txn", `{"do":[{"put":"pub","value":"x"}]}`, denied},
				{"eve", "txn", `{"do":[{"add":"own","by":0}]}`, denied},
				{"eve", "txn", `{"do":[{"append":"closed/f","value":"x"}]}`, denied},
				{"eve", "txn", `{"do":[{"put":"d/new","value":"x"}]}`, denied},
				{"eve", "txn", `{"do":[{"put":"d/deep/new","value":"x"}]}`, denied},
				{"eve", "txn", `{"do":[{"delete":"d/f"}]}`, denied},
				{"eve", "txn", `{"do":[{"delete":"tmp/f"}]}`, denied},
				{"eve", "txn", `{"do":[{"put":"tmp/f","value":"x"},{"put":"pub","value":"x"}]}`, denied},
				{"eve", "txn", `{"if":[{"key":"pub","absent":true}],"else":[{"put":"pub","value":"x"}]}`, denied},
				{"eve", "txn", `{"if":[{"key":"pub","present":true}],"else":[{"put":"pub","value":"x"}]}`, done},
				{"ben", "txn", `{"do":[{"add":"grp","by":1}]}`, done + ",values:grp:2"},
				{"eve", "load", "own\tx", denied},
				{"eve", "load", "closed/new\tx", denied},
				{"eve", "load", "bulk/a\tx\nbulk/b\tx", "2"},
				{"ben", "load", "bulk/c\tx\ngrp\t3", "2"},
				{"ann", "load", "bulk/a\ty", denied},
			})
			expect(t, dir, `cat pub own grp {d,closed,tmp}/f bulk/a; echo; ls d closed | xargs; stat -c '%a %u %g' bulk/a`,
				"113111x\nclosed: f d: f\n644 1003 2003")
		})
	}
}

func TestCloseReportsTheRefusalOfATransactionWhoseAnswerCannotBeRead(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`ann 'printf 1 > n'; export R='{"do":[{"add":"n"}]}'
		for who in eve ann; do $who 'echo "$R" | tee .dc/txn 2>&1 >/dev/null'; echo $?; done; cat n`,
		"tee: .dc/txn: "+denied+"\n1\n0\n2")
	// Each process that inherits the descriptor closes it: within the request, after it, and after its newline.
	expect(t, dir, `echo forget-errors > ../../.dc/ctl
		{ env printf '{"do":[{"add":"n"}]}' && env echo && env true; } > .dc/txn; cat ../../.dc/errors n`, "3")
	expect(t, dir, `{ env printf '{"do":' 2>/dev/null; env printf '[{"add":"n"}]}'; } > .dc/txn; cat n`, "4")
}

func TestALoadThatKeepsGoingNamesTheRowsThatItMayNotWrite(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, rowsOfAnn, "")
	askAll(t, dir, []question{{
		"eve", "load", "#dc keep-going\na\tx\nown\tx\nz\tx",
		"2\nline 2: kv.load t/own: uid 1003 may not write it (mode 0600, uid 1001, gid 2001)",
	}})
}

func TestScansGiveWhatMayBeReadAndTellOfTheRest(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, rowsOfAnn, "")
	askAll(t, dir, []question{
		{"eve", "scan", "format=tsv", "d/f\t1\nnot\t1\npub\t1\ntmp/f\t1\n" + denied},
		{"eve", "scan", "format=tsv reverse skip-denied", "tmp/f\t1\npub\t1\nnot\t1\nd/f\t1"},
		{"ben", "scan", "format=tsv from=e to=q skip-denied", "grp\t1\npub\t1"},
		{"ann", "scan", "format=tsv to=e", "blind/f\t1\nclosed/f\t1\nd/f\t1"},
		{"eve", "scan", "format=tsv prefix=d/", "d/f\t1"},
		{"eve", "scan", "keys-only prefix=o", "key:own"},
		{"eve", "scan", "keys-only prefix=o match=1", denied},
		{"eve", "scan", "keys-only prefix=o match=2", denied},
		{"eve", "scan", "keys-only prefix=closed/f", denied},
		{"eve", "scan", "keys-only prefix=closed/none", denied},
		{"eve", "scan", "keys-only after=closed to=d", denied},
		{"eve", "scan", "keys-only prefix=blind/", denied},
		{"eve", "scan", "format=tsv key=blind/f key=none key=own", "blind/f\t1\n" + denied},
		{"eve", "scan", "key=closed/none", denied},
		{"ben", "scan", "format=tsv key=grp", "grp\t1"},
	})
}

func TestThePastObeysItsOwnModesAndTodays(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		echo history 1h > .dc/ctl; first=$(($(revision) + 1))
		mkdir later gone; mkdir -m 700 earlier
		(umask 077; printf secret > was); (umask 027; touch team; chgrp 2001 team; printf team > team)
		for f in pub is removed {later,gone,earlier}/f; do printf $f > $f; done
		r=$(revision)
		chmod 644 was; chmod 600 is removed; chmod 700 later gone; chmod 755 earlier; rm -r removed gone; touch end
		for f in pub team was is removed {later,gone,earlier}/f; do eve cat .dc/at/$r/$f 2>&1 | plain; echo; done |
			grep . | uniq -c
		eve ls .dc/at/$r/later 2>&1 | sed 's/.*: //'
		ben cat .dc/at/$r/team; echo
		R="at=$r format=tsv" eve ask scan
		eve "exec 3<>.dc/watch; echo from=$first >&3; sed -u /end/Q <&3 | plain"`,
		"1 pub\n      7 "+denied+"\n"+denied+"\nteam\npub\tpub\n"+denied+`
op:put,key:pub,value:
op:put,key:pub,value:pub
op:delete,key:removed`)
}

func TestOldVersionsObeyTodaysMode(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		echo versions 3 > .dc/ctl; echo old > row; r=$(revision); echo new > row
		eve cat .dc/at/$r/row; chmod 600 row; eve cat .dc/at/$r/row 2>&1 | plain`, "old\n"+denied)
}

func TestAnOpenWatchObeysALaterChmodOfARow(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		echo history 1h > .dc/ctl; mkdir d; printf 1 > d/a; printf 1 > d/b; from=$(($(revision) + 1))
		exec 4< <(eve "exec 3<>.dc/watch; echo prefix=d/ from=$from >&3; exec cat <&3" 2>&1 | plain)
		next() { read -r -u 4 line; echo "$line"; }
		printf 2 > d/a; next
		chmod 600 d/a; printf secret > d/a; printf 2 > d/b; next
		chmod 700 d; printf secret > d/b; next`, "op:put,key:d/a,value:2\nop:put,key:d/b,value:2\n"+denied)
}

func TestADirectoryThatNobodyMadeHasThePermissionsAboveIt(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		ben mkdir bens; R=$'bens/x/y/f\t1\nshared/f\t1' ben ask load
		stat -c '%a %u' bens/x/y shared
		ben rm shared/f; stat -c '%a %u' shared; R=$'shared/g\t1' eve ask load
		ben chmod 700 bens/x; stat -c '%a %u %g' bens/x; ben cat bens/x/y/f; echo
		ann mv shared moved; ann chmod 750 moved; stat -c '%a %u %g' moved; R=key=moved/g eve ask scan
		mkdir roots; R=$'roots/f\t1' ann ask load`,
		"2\n755 1002\n777 1001\n777 1001\n1\n700 1002 2002\n1\n750 1001 2001\n"+denied+"\n"+denied)
}

// A directory that was emptied under 0.11 is stored as root's.
func TestTheOwnerGoesOnUsingADirectoryThatAnOlderReleaseEmptied(t *testing.T) {
	dir, shut := tableForUsers(t)
	shut.Store(true)
	expect(t, dir, users+`R=$'d/f\t1' ann ask load; ann rm d/f; stat -c '%a %u' d`, "1\n755 0")
	shut.Store(false)
	askAll(t, dir, []question{{"ann", "load", "d/g\t1", "1"}, {"eve", "load", "d/h\t1", denied}})
}

func TestADescriptorDoesNotReachAPrivateRowThatTookItsName(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		replace() { (umask $1; printf $2 > new); mv new row; }
		for mask in 077 000; do
			replace 000 old
			coproc eve 'exec 2>&1 3<row 4>>row; echo; read; { cat <&3; echo; printf + >&4; } 2>&1 | plain; echo end; read'
			read -u ${COPROC[0]}; replace $mask value; echo >&${COPROC[1]}
			sed -u '/^end/Q; /^$/d' <&${COPROC[0]}; echo >&${COPROC[1]}; wait
			cat row; echo
		done`, denied+"\n"+denied+"\nvalue\nvalue\nvalue+")
}

// A lateChmod is a store in which root closes a path just after the kernel has allowed a change.
type lateChmod struct {
	*store
	closed *atomic.Pointer[string]
}

func (s lateChmod) after(ctx context.Context, t client.Descriptor) context.Context {
	if path := s.closed.Swap(nil); path != nil {
		root := dc.WithPrincipal(ctx, dc.System(1))
		_ = s.store.SetAttr(root, t, *path, new(uint32(0o755)), new(uint32(0)), nil, nil)
	}
	return ctx
}

func (s lateChmod) Put(ctx context.Context, t client.Descriptor, key string, p client.KVPut) (client.KVRow, error) {
	return s.store.Put(s.after(ctx, t), t, key, p)
}

func (s lateChmod) Remove(ctx context.Context, t client.Descriptor, key string, dir bool) error {
	return s.store.Remove(s.after(ctx, t), t, key, dir)
}

func (s lateChmod) Mkdir(ctx context.Context, t client.Descriptor, key string, mode uint32) (client.KVRow, error) {
	return s.store.Mkdir(s.after(ctx, t), t, key, mode)
}

func (s lateChmod) Rename(ctx context.Context, t client.Descriptor, from, to string, noReplace bool) error {
	return s.store.Rename(s.after(ctx, t), t, from, to, noReplace)
}

func (s lateChmod) SetAttr(
	ctx context.Context, t client.Descriptor, key string, mode, uid, gid *uint32, mtime *time.Time,
) error {
	return s.store.SetAttr(s.after(ctx, t), t, key, mode, uid, gid, mtime)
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
		dir, _ := tableForUsersOn(t, func(s *store) kvfs.Store { return lateChmod{s, closed} })
		expect(t, dir, users+`mkdir -m 777 d e d/sub; printf 1 | tee d/f > d/own; chmod 666 d/f; chown 1003 d/own`, "")
		closed.Store(&c.closed)
		expect(t, dir, users+`eve '`+c.call+`' 2>&1 | sed 's/.*: //'; find d e | sort | xargs; cat d/f`,
			c.want+"\nd d/f d/own d/sub e\n1")
	}
}

// The state machine sees neither descriptors, working directories nor capabilities.
func TestTheCheckOfAChangeRefusesNothingThatTheKernelAllows(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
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

func TestTransactionsAndLoadsObeyTheUmask(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		for mask in 077 027 000; do
			export R='{"do":[{"put":"t'$mask'","value":"x"}]}'; eve "umask $mask; ask txn" > /dev/null
			(umask $mask; printf "l$mask\tx\n" > .dc/load)
			stat -c %a t$mask l$mask
		done | xargs`, "600 600 640 640 644 644")
}

func TestThePastOfARowObeysItsModeUnderAnotherName(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		echo history 1h > .dc/ctl; first=$(($(revision) + 1))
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
		R="at=$r format=tsv skip-denied" eve ask scan | cut -f2 | xargs
		eve "exec 3<>.dc/watch; echo from=$first >&3; sed -u /end/Q <&3 | plain" | sed -n 's/.*value://p' | xargs`,
		"7 "+denied+"\n      1 public\n      1 new\n      1 open/f\n"+
			"new open/f public\npublic new open/f new public public public open/f")
}

func TestOldVersionsObeyTheLastModeOfAReplacedRow(t *testing.T) {
	dir, _ := tableForUsers(t)
	expect(t, dir, users+`
		echo versions 8 > .dc/ctl; echo secret > row; r=$(revision); echo newer > row; chmod 600 row
		echo public > other; mv other row; cat .dc/at/$r/row; eve cat .dc/at/$r/row 2>&1 | plain`, "secret\n"+denied)
}
