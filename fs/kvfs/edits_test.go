package kvfs_test

import (
	"strings"
	"testing"
)

// Each editor replaces FROM by TO in the row u1.
var editors = map[string]string{
	"sed":               `sed -i s/FROM/TO/ u1`,
	"sed with a backup": `sed -i.bak s/FROM/TO/ u1 && rm u1.bak || mv u1.bak u1`,
	"mktemp":            `tmp=$(mktemp -p .); sed s/FROM/TO/ u1 > $tmp && mv $tmp u1 || rm $tmp`,
	"rsync":             `sed s/FROM/TO/ u1 > $SCRATCH/u1; rsync -I $SCRATCH/u1 . || rm -f .u1.*`,
	"a shell":           `mv u1 u1~; sed s/FROM/TO/ u1~ > u1 && rm u1~ || mv u1~ u1`,
	"fileinput": `python3 -c 'import fileinput
for line in fileinput.input("u1", inplace=True): print(line.replace("FROM", "TO"), end="")'`,
}

func TestEditorsWorkUnderAUniqueIndex(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; echo index mail json:.mail unique > t/.dc/ctl; echo '{"mail":"bob"}' > t/u2`, "")
	for name, editor := range editors {
		t.Run(name, func(t *testing.T) {
			edit := func(from, to string) string {
				command := strings.NewReplacer("FROM", from, "TO", to, "$SCRATCH", t.TempDir()).Replace(editor)
				return "cd t; { " + command + "\n} 2> /dev/null; echo $(ls -A) $(cat u1) $(ls .dc/index/mail/ada)"
			}
			const want = `u1 u2 {"mail":"ada","city":"Oslo"} u1`
			expect(t, dir, `echo '{"mail":"ada","city":"Paris"}' > t/u1;`+edit("Paris", "Oslo"), want)
			expect(t, dir, edit("ada", "bob"), want)
		})
	}
}

func TestACopyIsStillADuplicate(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; cd t; echo index mail json:.mail unique > .dc/ctl; echo '{"mail":"ada"}' > u1
		for name in u2 u1.bak u1.tmp sedABCDEF; do cp u1 $name 2> /dev/null; done
		(umask 077; cp u1 private; cat u1 > sedgewick) 2> /dev/null; mv u1 u1.smith; cp u1.smith u1 2> /dev/null; ls -A
		echo '{"mail":"bob"}' > u2; sed -i.bak s/bob/ada/ u2 2> /dev/null; ls .dc/index/mail/bob`, "u1.smith\nu2.bak")
}

func TestASlowWriterKeepsItsUniqueValue(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; cd t; echo index n json:.n unique > .dc/ctl; echo '{"n":1}' > a; echo '{"n":2}' > b
		exec 3> a; echo '{' >&3; sleep 2.1
		{ echo '{"n":1}' > c; echo '"n":2}' >&3; } 2>&1 | grep -c 'File exists'; exec 3>&-; ls; cat a
		echo '{' > a; echo '{"n":1}' > c; ls .dc/index/n/1`, "2\na\nb\n{\"n\":1}\nc")
}
