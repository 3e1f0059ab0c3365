package topicfs_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"missingos/srv/topic/topictest"
)

// users defines shell functions that run a script as a user. The member has the owner's gid as a supplementary group.
const users = `umask 022
owner() { setpriv --reuid 1001 --regid 1001 --clear-groups bash -c "$*"; }
member() { setpriv --reuid 1002 --regid 1002 --groups 1001 bash -c "$*"; }
other() { setpriv --reuid 1003 --regid 1003 --clear-groups bash -c "$*"; }
root() { bash -c "$*"; }
`

func needRoot(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs to be other users")
	}
}

func TestEveryWayToAMessageObeysTheModes(t *testing.T) {
	needRoot(t)
	// A way needs rights to the topic and to its group g; all need to search both.
	ways := []struct{ topic, group, script string }{
		{"r", "", `: < t/log`},
		{"r", "", `: < t/p/0/log`},
		{"r", "", `: < t/tail`},
		{"r", "", `: <> t/.dc/fetch`},
		{"w", "", `: >> t/log`},
		{"w", "", `: >> t/p/0/log`},
		{"w", "", `: <> t/.dc/produce`},
		{"w", "", `mkdir t/groups/new && rmdir t/groups/new`},
		{"w", "", `exec 3<> open/.dc/produce; echo "{\"value\":1,\"topic\":\"t\"}" >&3; cat <&3`},
		{"w", "", `echo dead-letter t > open/groups/g/ctl`},
		{"r", "r", `: < t/groups/g/next`},
		{"r", "r", `: < t/groups/g/take`},
		{"r", "r", `: < t/groups/g/take.json`},
		{"r", "r", `: <> t/groups/g/.dc/consume`},
		{"r", "rw", `echo dead-letter open > t/groups/g/ctl`},
		{"", "w", `: > t/groups/g/ack`},
		{"", "w", `: > t/groups/g/nack`},
		{"", "w", `: > t/groups/g/extend`},
		{"", "w", `echo 0 > t/groups/g/offset`},
		{"", "w", `echo prefetch 1 > t/groups/g/ctl`},
		{"", "r", `: < t/groups/g/offset`},
		{"", "r", `: < t/groups/g/ctl`},
		{"", "r", `: < t/groups/g/members`},
		{"", "r", `: < t/groups/g/lag`},
		{"", "r", `: < t/groups/g/partitions`},
		{"", "r", `: < t/groups/g/stat`},
		{"", "r", `: < t/groups/g/stat.json`},
	}
	allows := func(user string, mode int, rights string) bool {
		bits := mode >> map[string]int{"owner": 6, "member": 3, "other": 0}[user]
		want := 1 + 2*strings.Count(rights, "w") + 4*strings.Count(rights, "r")
		return user == "root" || bits&want == want
	}
	ms := members(t, 2)
	ms[0].expect(t, users+`mkdir -m 777 open open/groups/g; owner mkdir t t/groups/g`, "")
	for _, modes := range [][2]int{{0o777, 0o751}, {0o753, 0o777}, {0o570, 0o537}, {0o711, 0o700}, {0o777, 0o011}} {
		ms[0].expect(t, users+fmt.Sprintf(`owner chmod %o t; owner chmod %o t/groups/g`, modes[0], modes[1]), "")
		for _, user := range []string{"owner", "member", "other", "root"} {
			var script, want strings.Builder
			for _, w := range ways {
				fmt.Fprintf(&script, "way='%s'; if out=$( (eval \"$way\") 2>&1); then echo \"may $way\"; "+
					"elif [[ $out != *denied* ]]; then echo \"$out\"; fi\n", w.script)
				if allows(user, modes[0], w.topic) && (w.group == "" || allows(user, modes[1], w.group)) {
					fmt.Fprintln(&want, "may", w.script)
				}
			}
			t.Run(fmt.Sprintf("topic %o group %o %s", modes[0], modes[1], user), func(t *testing.T) {
				ms[1].expect(t, users+user+" \"$(cat <<'EOF'\n"+script.String()+"EOF\n)\"", want.String())
			})
		}
	}
}

func TestOnlyItsOwnerChangesOrDropsATopic(t *testing.T) {
	needRoot(t)
	m := members(t, 1)[0]
	m.expect(t, users+`owner mkdir -m 777 t; other 'echo kept >> t/log; : < t/.dc/ctl'`, "")
	for _, script := range []string{
		`other 'echo drop > t/.dc/ctl'`,
		`other 'echo temporary 1s > t/.dc/ctl'`,
		`member 'echo retention-bytes 1 > t/.dc/ctl'`,
		`other 'echo drop' > t/.dc/ctl`, // opened by root
	} {
		m.refuse(t, users+script, "Permission denied")
		m.expect(t, `cat t/log`, "kept")
	}
	m.expect(t, users+`owner chmod 511 t`, "")
	m.refuse(t, users+`other ': < t/.dc/ctl'`, "Permission denied")
	m.expect(t, users+`owner 'echo drop > t/.dc/ctl'; ls`, "")
}

func TestChmodAndChownFollowPOSIX(t *testing.T) {
	needRoot(t)
	m := members(t, 1)[0]
	m.expect(t, users+`owner mkdir t t/groups/g; touch t t/groups/g`, "")
	for _, dir := range []string{"t/groups/g", "t"} {
		for _, refused := range []string{"other chmod 777", "owner chown 1003", "owner chgrp 1003", "touch -d 2001-01-01"} {
			m.refuse(t, users+refused+" "+dir, "not permitted")
		}
		m.expect(t, users+fmt.Sprintf(`chown 1002:1002 %s; member chgrp 1001 %[1]s; member chmod 2750 %[1]s
			stat -c '%%u:%%g %%a' %[1]s`, dir), "1002:1001 2750")
	}
	m.expect(t, `stat -c '%u:%g %a' t/log t/groups/g/ack`, "1002:1001 640\n1002:1001 200")
	m.refuse(t, `chmod 600 t/log`, "not permitted")
}

func TestAWorkingDirectoryIsNoWayAroundAChmod(t *testing.T) {
	needRoot(t)
	ms := members(t, 2)
	for i, c := range [][3]string{{"", "", "log"}, {"", "p/0", "log"}, {"", ".dc", "fetch"}, {"groups/g", "groups/g", "lag"}} {
		ms[0].expect(t, users+fmt.Sprintf(`mkdir t%d t%[1]d/groups/g; cd t%[1]d/%[4]s; other ': < %[5]s'
			chmod 711 %[2]s/t%[1]d/%[3]s; while other ': < %[5]s' 2> /dev/null; do sleep 0.05; done`,
			i, ms[1].dir, c[0], c[1], c[2]), "")
	}
}

func TestTheOwnerAndModeOfANewGroup(t *testing.T) {
	needRoot(t)
	m := members(t, 1)[0]
	for i, c := range []struct{ topic, mkdir, want string }{
		{"755", "owner mkdir", "1001:1001 755"},
		{"755", "owner mkdir -m 777", "1001:1001 777"},
		{"777", "other mkdir", "1003:1003 777"},
		{"777", "other mkdir -m 755", "1003:1003 755"},
		{"777", "umask 077; other mkdir", "1003:1003 700"},
		{"770", "member mkdir", "1002:1001 775"},
	} {
		m.expect(t, users+fmt.Sprintf(`owner mkdir -m %s t%d; %s t%[2]d/groups/g; stat -c '%%u:%%g %%a' t%[2]d/groups/g`,
			c.topic, i, c.mkdir), c.want)
	}
}

func TestWhoMayRemoveAGroup(t *testing.T) {
	needRoot(t)
	m := members(t, 1)[0]
	m.expect(t, users+`owner mkdir -m 777 t; cd t/groups; member mkdir -m 755 a b; member mkdir c d`, "")
	m.refuse(t, users+`other rmdir t/groups/a`, "Permission denied")
	m.expect(t, users+`cd t/groups; member rmdir a; owner rmdir b; other rmdir c; owner chmod +t ..; ls`, "d")
	m.refuse(t, users+`other rmdir t/groups/d`, "not permitted")
}

func TestAGroupOfTheOlderReleaseHasItsTopicsOwnerAndMode(t *testing.T) {
	needRoot(t)
	w := topictest.New(t)
	m := mount(t, 1, w.Client(1))
	w.Release011.Store(true)
	m.expect(t, users+`owner mkdir -m 777 t; member mkdir t/groups/g; seq 3 >> t/log
		other 'sed 1q t/groups/g/take > t/groups/g/ack'; cat t/groups/g/lag; stat -c '%u %a' t/groups/g`, "2\n1001 777")
	m.refuse(t, users+`owner chmod 700 t/groups/g`, "not supported")
	w.Release011.Store(false)
	m.expect(t, users+`owner chmod 700 t/groups/g; stat -c '%u %a' t/groups/g`, "1001 700")
	m.refuse(t, users+`other cat t/groups/g/next`, "Permission denied")
}
