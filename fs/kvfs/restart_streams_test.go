package kvfs_test

import (
	"testing"

	"missingos/fs/internal/restarttest"
	"missingos/fs/kvfs"
	"missingos/fs/synth"
)

// restartingTable is a shell on a node that restarts, with the table t, and that table on another node.
func restartingTable(t *testing.T) (_ *restarttest.Shell, elsewhere string) {
	other, store := mount(t)
	s := restarttest.NewShell(t, "kv", func() synth.Dir { return kvfs.New(store) })
	s.Want(`mkdir t`, "")
	return s, other + "/t"
}

func TestAWatchGoesOnFromItsRevisionAfterARestart(t *testing.T) {
	s, other := restartingTable(t)
	s.Want(`keys() { lines $1 <&3 | grep -o '"key":"[a-z]*"' | cut -d'"' -f4 | xargs; }
		put() { printf '%s\tv\n' "$@" > t/.dc/load; }
		echo history 1h > t/.dc/ctl; exec 3<>t/.dc/watch; echo progress >&3; lines 1 <&3 > /dev/null
		echo from=$(($(awk '/^revision/{print $2}' t/.dc/stat) + 1)) >&3; put a b; keys 1`, "a")
	s.Restart(func() { expect(t, other, `printf 'c\tv\n' > .dc/load`, "") })
	s.Want(`keys 2`, "b c")
	s.Restart()
	s.Want(`put d; keys 1`, "d")
}

func TestALongScanGoesOnAfterARestartIfTheTableHasHistory(t *testing.T) {
	s, other := restartingTable(t)
	s.Want(`value=$(printf %0100000d 0); for i in $(seq 100 199); do printf '%s\t%s\n' $i $value; done > $TMP/rows
		cat $TMP/rows > t/.dc/load
		exec 3<>t/.dc/scan 4<>t/.dc/scan; echo format=tsv >&3; echo format=tsv limit=9 >&4
		bytes 3 <&3; bytes 1 <&4 > $TMP/got`, "100")
	s.Restart()
	s.WantStale(`cat <&3 > /dev/null`, "")
	s.Want(`cat $TMP/got - <&4 | cmp - <(head -n 9 $TMP/rows)
		echo history 1h > t/.dc/ctl; echo format=tsv limit=99 >&3; bytes 9 <&3 > $TMP/got`, "")
	s.Restart(func() { expect(t, other, `echo changed > 198`, "") })
	s.Want(`cat $TMP/got - <&3 | cmp - <(head -n 99 $TMP/rows)`, "")
}

func TestALoadAndATransactionGoOnAfterARestart(t *testing.T) {
	s, _ := restartingTable(t)
	s.Want(`exec 3<>t/.dc/load; printf 'a\t1\nb\t' >&3
		(umask 077; exec 4<>t/.dc/txn; (await '[ -e $TMP/go ]'
		echo '{"do":[{"put":"c","value":"3"}]}' >&4; cat <&4 > $TMP/done) &)`, "")
	s.Restart()
	s.Want(`echo 2 >&3; grep -o 2 <&3; cat t/a t/b
		touch $TMP/go; await '[ -s $TMP/done ]'; stat -c ' %a' t/c`, "2\n12 600")
}
