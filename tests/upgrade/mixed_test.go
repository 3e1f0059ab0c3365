package upgrade

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
)

// cachesScript reads on each node for long enough to earn any lease, and then changes all of it on the next node.
const cachesScript = `
trap 'echo "line $LINENO, from $w to $r: $BASH_COMMAND"; cat $r/.dc/errors $w/.dc/errors' ERR
w=$3
for r; do
	mkdir -p $w/{kv,lock,data}/t $w/topics/t/groups/g
	echo old | tee $w/{kv,lock,data}/t/f $w/topics/t/log
	for ((end = SECONDS + 3; SECONDS < end; )); do
		for f in $r/{kv,lock,data}/t/f $r/topics/t/log; do read line < $f; done
		test -e $r/topics/t/groups/g/next -a ! -e $r/data/t/absent
		: $r/data/t/*
	done
	for f in {kv,lock,data}/t/f data/t/absent; do echo new > $w/$f; test "$(< $r/$f)" = new; done
	test "$(cd $r/data/t; echo *)" = 'absent f'
	echo new >> $w/topics/t/log; test "$(tail -n 1 $r/topics/t/log)" = new
	read line < $r/topics/t/groups/g/next; test $line = old
	rmdir $w/topics/t/groups/g; test ! -e $r/topics/t/groups/g
	for d in {lock,kv,data}/t; do rm -r $w/$d; test ! -e $r/$d; done
	echo drop > $w/topics/t/.dc/ctl; test ! -e $r/topics/t/log
	sleep 1.1 # until no node has the old descriptors
	w=$r
done`

// featuresScript pipelines transactions on a node of today's code, and prints whether get and writeback are accepted.
const featuresScript = `
trap 'echo "line $LINENO: $BASH_COMMAND"; cat .dc/errors' ERR
mkdir kv/p data/p
exec 3<> kv/p/.dc/txn 4<> lock/.dc/txn 5<> kv/p/.dc/txn
printf '{"do":[{"%s":"n"}]}\n' add add add >&3
printf '{"do":[{"put":"p","value":"%s"}]}\n' 1 2 3 >&4
test "$({ cat <&3; cat <&4; } | grep -vc errno) $(< kv/p/n) $(< lock/p)" = '6 3 3'
echo '{"do":[{"get":"n"}]}' >&5
{ cat <&5 > /dev/null && echo accepted; } 2>&1 | sed 's/.*: //'
{ echo writeback on > data/p/.dc/ctl && echo accepted; } 2>&1 | sed 's/.*: //'
rm -r {kv,lock,data}/p`

const refused, accepted = "Operation not supported\n", "accepted\n"

func TestCachesAndPipelinesInAMixedCluster(t *testing.T) {
	t.Parallel()
	t.Run("the release was finalized", func(t *testing.T) { checkMixed(newCluster(t), accepted) })
	t.Run("the release was not finalized", func(t *testing.T) { checkMixed(newUnfinalizedCluster(t), refused) })
}

// checkMixed upgrades c. Until that is finalized, the features of the release must give the answer meanwhile.
func checkMixed(c *cluster, meanwhile string) {
	t := c.t
	first, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
	restart := func(version string, m *machine) {
		c.install(version, m)
		c.stop(syscall.SIGTERM, m)
		c.start(m)
		c.awaitHealth()
	}
	check := func(stage, want string) {
		t.Log(stage)
		for _, m := range c.nodes {
			c.await(m.name+" has mounted", func() error { _, err := os.ReadDir(m.mount() + "/kv"); return err })
		}
		run(t, "", "bash", "-ec", cachesScript, "bash", first.mount(), second.mount(), third.mount())
		if got := run(t, first.mount(), "bash", "-ec", featuresScript); got != want+want {
			t.Fatalf("get and writeback: got %q, want %q twice", got, want)
		}
		for _, m := range c.nodes {
			err := os.WriteFile(m.mount()+"/jobs/new", []byte(spec013), 0o644)
			why, _ := os.ReadFile(m.mount() + "/.dc/errors")
			if want == accepted {
				must(t, err)
			} else if !errors.Is(err, syscall.EOPNOTSUPP) || !strings.Contains(string(why), "dcctl upgrade finalize") {
				t.Fatalf("a feature of 0.13 on %s: got %v and the errors\n%s", m.name, err, why)
			}
		}
	}
	restart(newVersion, first)
	check("a node of today's code, which has just handed its groups to the release", meanwhile)
	restart(newVersion, second)
	restart(oldVersion, third)
	check("a node of the release, which has just handed its groups to today's code", meanwhile)
	restart(newVersion, third)
	restart(oldVersion, first) // although all ran today's code
	restart(newVersion, first)
	c.awaitHealth(newVersion, newVersion, newVersion)
	if meanwhile == refused {
		c.refused("dcctl upgrade finalize", "data", "split", "0", "20")
	}
	c.output(newVersion, "upgrade", "finalize")
	check("finalized", accepted)
	c.checkOldIsRefused(third)
}
