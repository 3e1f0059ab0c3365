package kvfs_test

import "testing"

// A replica of 0.11 would ignore a condition, so nothing that needs one is committed, and the caller is told.
func TestValuesBesideAnOlderNode(t *testing.T) {
	dir, shut := tableForUsers(t)
	shut.Store(true)
	expect(t, dir, `printf 'a\nb\n' > row; cat row`, "a\nb")
	expect(t, dir, `truncate -s 0 row 2>&1 | grep -o 'not supported'; cat row`, "not supported\na\nb")
	shut.Store(false)
	expect(t, dir, `truncate -s 0 row; wc -c < row`, "0")
}

// The writer makes only two writes. On a busy machine the pauses between many would add up to dc.MaxReplaceIdle.
func TestAFailedReplacementKeepsTheTimeToLive(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; echo old > t/row; setfattr -n user.dc.ttl -v 1h t/row
		python3 -c 'import os; os.write(1, b"head\n"); os.write(1, bytes(1 << 20))' > t/row 2> /dev/null
		cat t/row; getfattr --only-values -n user.dc.ttl t/row | cut -c 1-3`, "old\n59m")
}

func TestAWriteThatTheKernelCutsFailsAtTheClose(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; echo old > t/row; python3 -c '
import os
fd = os.open("t/row", os.O_WRONLY | os.O_TRUNC)
try:
    os.write(fd, bytes(3 << 20))
    os.close(fd)
except OSError as e:
    print(e.strerror)'; cat t/row`, "File too large\nold")
}

func TestRewritingThroughOneDescriptor(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; echo a long first value > t/row; python3 -c '
with open("t/row", "r+") as f:
    for value in "second", "3":
        f.seek(0); f.write(value); f.truncate(); print(open("t/row").read())
        f.seek(0); f.truncate(); print(repr(f.read()))
        f.write(value); f.flush(); print(open("t/row").read())'`, "second\n''\nsecond\n3\n''\n3")
}

func TestAFullLogKeepsItsLines(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; echo old > t/row; exec 3> t/row; echo one >&3; sleep 1.1; echo two >&3
		dd if=/dev/zero bs=1M count=1 status=none 2>&1 >&3 | grep -o 'too large'
		echo three >&3; exec 3>&-; tr -d '\0' < t/row`, "too large\none\ntwo\nthree")
}

func TestAWriteFollowsTheTruncationOfAnotherDescriptor(t *testing.T) {
	dir, _ := mount(t)
	const old = `mkdir -p t; printf old-old > t/row; `
	expect(t, dir, old+`exec 3<> t/row 4> t/row; printf new >&3; cat t/row; exec 3>&- 4>&-; cat t/row`, "newnew")
	expect(t, dir, old+`exec 4> t/row; printf new >> t/row; exec 4>&-; cat t/row`, "new")
	expect(t, dir, old+`exec 4> t/row; sleep 1.1; (printf new >> t/row) 4>&-; exec 4>&-; cat t/row`, "new")
	expect(t, dir, old+`exec 8> t/row 9> t/row; flock 8; printf +new >> t/row; exec 8>&- 9>&-; cat t/row`, "old-old+new")
}

func TestOverlappingDescriptorsLeaveWhatALocalFileHas(t *testing.T) {
	dir, _ := mount(t)
	local := t.TempDir()
	for _, steps := range []string{
		`exec 3>> $f 4> $f; printf new >&3`,
		`exec 3>> $f 4> $f; printf 12345678 >&3; printf AB >&4; printf 9 >&3; printf C >&4`,
		`exec 3<> $f 4> $f; printf 12345678 >&3; printf AB >&4`,
		`exec 3>> $f 4> $f; printf A >&4; printf 2345 >&3; printf B >&4`,
		`exec 4> $f; (exec 4>&-; printf new >> $f)`,
		`exec 4> $f; (exec 4>&-; printf N 1<> $f)`,
		`exec 4> $f; (exec 4>&-; printf 1234 >> $f; printf 56 >> $f); printf AB >&4`,
		`exec 4> $f; (exec 4>&-; printf old,more > $f)`,
	} {
		expect(t, dir, `mkdir -p t; for old in old, ''; do
			for f in t/row `+local+`/f; do rm -f $f; printf "$old" > $f; `+steps+`; exec 3>&- 4>&-; done
			diff t/row $f; done`, "")
	}
}

func TestTheCloseOfALoadReportsItsRefusedLastLine(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir -p t/d; for key in d a//b; do
		printf 'a\t1\n%s\t2' $key | cat 2> /dev/null > t/.dc/load || echo refused; done
		printf 'b\t2' | cat > t/.dc/load && cat t/a t/b`, "refused\nrefused\n12")
	expect(t, dir, `exec 3> t/.dc/load; printf 'd\t1' | cat 2> /dev/null > t/.dc/load || echo refused
		printf 'c\t1' | cat > t/.dc/load; { printf 'e\t1' | cat; echo 2; } > t/.dc/load; cat t/c t/e`, "refused\n112")
}

func TestExactTSVKeepsALastNewline(t *testing.T) {
	dir, _ := mount(t)
	expect(t, dir, `mkdir t u; echo v > t/a; printf v > t/b; printf '\r\n\n' > t/c
		exec 3<> t/.dc/scan; echo format=tsv-exact >&3; cat <&3 > u/.dc/load; diff -r t u`, "")
}
