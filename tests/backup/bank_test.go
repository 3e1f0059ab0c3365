package backup

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// The bank has coins, which are files and rows. Renames move them between accounts, which are directories in three
// data groups and ranges in three kv groups. Beside that, a ledger takes each step in four trees, one after the other.
const coins = 24

var accounts = []string{"a", "i", "r"}

const openBank = `
(
	mkdir $M/kv/bank $M/kv/ledger $M/topics/ledger
	printf 'history 1h\nsplit h\nsplit q\n' > $M/kv/bank/.dc/ctl
	dcctl kv spread bank
	echo 'partitions 2' > $M/topics/ledger/.dc/ctl
) &
dcctl data spread --groups 3 --dirs all
slot() { echo $(( $(stat -c %i $1) >> 52 )); }
cd $M/data
g=0
for account in a i r; do
	until mkdir try$((++n)); s=$(slot try$n); [ $s != 0 ] && dcctl data slots | grep -Eq "^$s +data/$g"; do
		rmdir try$n
	done
	mv try$n $account; g=$((g + 1))
done
mkdir ledger
wait $!`

// content is that of a coin's file, or of a step's. Most are too large to be stored in their inode.
func content(n int) []byte {
	b := make([]byte, 1000+n%coins*9000)
	_, _ = rand.NewChaCha8([32]byte{byte(n), byte(n >> 8)}).Read(b)
	return b
}

func fileOf(n node, account string, coin int) string { return n.path("data/%s/%d", account, coin) }
func rowOf(n node, account string, coin int) string  { return n.path("kv/bank/%s-%d", account, coin) }

type bank struct {
	t     *testing.T
	nodes []node

	steps, renames, moves atomic.Int64 // that are complete
	stopped               atomic.Bool
	running               sync.WaitGroup
}

// startBank starts the load, which runs until stop is called.
func startBank(t *testing.T, nodes []node) *bank {
	nodes[0].sh(openBank)
	for coin := range coins {
		account := accounts[coin%len(accounts)]
		err := errors.Join(os.WriteFile(fileOf(nodes[0], account, coin), content(coin), 0o644),
			os.WriteFile(rowOf(nodes[0], account, coin), content(coin)[:100], 0o644))
		if err != nil {
			t.Fatal(err)
		}
	}
	b := &bank{t: t, nodes: nodes}
	t.Cleanup(b.stop)
	for i, n := range nodes {
		b.repeat(func(round int) { b.transfer(n, fileOf, (round*len(nodes)+i)%coins) })
		b.repeat(func(round int) { b.transfer(n, rowOf, (round*len(nodes)+i)%coins) })
	}
	b.repeat(func(round int) {
		b.move(fmt.Sprintf("dcctl data move $(( $(stat -c %%i $M/data/i) >> 52 )) data/%d", (round+2)%3))
	})
	b.repeat(func(round int) { b.move(fmt.Sprintf("dcctl kv move bank h kv/%d", round%3)) })
	b.repeat(func(round int) { b.step(round + 1) })
	return b
}

func (b *bank) repeat(work func(round int)) {
	b.running.Go(func() {
		for round := 0; !b.stopped.Load(); round++ {
			work(round)
			time.Sleep(5 * time.Millisecond) // leaves the backup some of the processor
		}
	})
}

func (b *bank) stop() {
	b.stopped.Store(true)
	b.running.Wait()
}

// busy returns when each part of the load has made progress.
func (b *bank) busy() {
	steps, renames, moves := b.steps.Load(), b.renames.Load(), b.moves.Load()
	eventually(b.t, func() error {
		if b.steps.Load() < steps+3 || b.renames.Load() < renames+coins || b.moves.Load() < moves+2 {
			return fmt.Errorf("the load is stuck at %d steps, %d renames and %d moves",
				b.steps.Load(), b.renames.Load(), b.moves.Load())
		}
		return nil
	})
}

// transfer moves a coin to the next account. A failure leaves it in one account or the other.
func (b *bank) transfer(n node, path func(node, string, int) string, coin int) {
	for i, from := range accounts {
		if syscall.Rename(path(n, from, coin), path(n, accounts[(i+1)%len(accounts)], coin)) == nil {
			b.renames.Add(1)
			return
		}
	}
}

func (b *bank) move(script string) {
	if _, err := b.nodes[0].try(script); err == nil {
		b.moves.Add(1)
	}
}

// step records a number in each tree, through another node each time. Each write is repeated until it succeeds.
func (b *bank) step(n int) {
	number := fmt.Appendf(nil, "%d\n", n)
	for i, w := range []struct {
		path    string
		content []byte
	}{
		{"data/ledger/" + strconv.Itoa(n), content(n)},
		{"kv/ledger/" + strconv.Itoa(n), number},
		{"topics/ledger/log", number},
		{"lock/ledger", number},
	} {
		for os.WriteFile(filepath.Join(b.nodes[(n+i)%len(b.nodes)].mount, w.path), w.content, 0o644) != nil {
			if b.stopped.Load() {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	b.steps.Store(int64(n))
}

// audit checks a restored bank, whose backup began after step least and ended before step most did.
func audit(n node, least, most int) {
	t := n.t
	t.Helper()
	for coin := range coins {
		var files, rows []string
		for _, account := range accounts {
			if has(t, fileOf(n, account, coin), content(coin)) {
				files = append(files, account)
			}
			if has(t, rowOf(n, account, coin), content(coin)[:100]) {
				rows = append(rows, account)
			}
		}
		if len(files) != 1 || len(rows) != 1 {
			t.Errorf("coin %d is a file in %v and a row in %v, want one of each", coin, files, rows)
		}
	}
	want := strconv.Itoa(coins)
	n.expect("find $M/data/{a,i,r} -type f | wc -l", want)
	n.expect("ls $M/kv/bank | wc -l", want)
	n.await(fmt.Sprintf("grep -qx 'rows %d' $M/kv/bank/.dc/stat", coins))

	last, _ := strconv.Atoi(n.sh("cat $M/lock/ledger"))
	if last < least || last > most {
		t.Errorf("the ledger ends with step %d, want %d to %d", last, least, most)
	}
	// A message that is on its way between two groups arrives by itself.
	n.await(fmt.Sprintf("grep -qx %d $M/topics/ledger/log", last))
	messages := strings.Fields(n.sh("cat $M/topics/ledger/log"))
	for step := 1; step <= most+1; step++ {
		file, _ := os.ReadFile(n.path("data/ledger/%d", step))
		row, _ := os.ReadFile(n.path("kv/ledger/%d", step))
		got := []bool{
			bytes.Equal(file, content(step)), string(row) == fmt.Sprintln(step),
			slices.Contains(messages, strconv.Itoa(step)), step <= last,
		}
		for i := 1; i < len(got); i++ {
			if got[i] && !got[i-1] || step > last+1 && got[i-1] {
				t.Errorf("step %d of %d has an effect without its cause: file, row, message, lock: %v", step, last, got)
			}
		}
	}
}

// has tells whether a file exists, and fails the test if its content is wrong.
func has(t *testing.T, path string, want []byte) bool {
	t.Helper()
	var got []byte
	var err error
	eventually(t, func() error { // a rename that was under way blocks it until the new leaders have finished that
		if got, err = os.ReadFile(path); errors.Is(err, os.ErrNotExist) {
			return nil
		}
		return err
	})
	if err == nil && !bytes.Equal(got, want) {
		t.Errorf("%s has the wrong content (%d bytes, want %d)", path, len(got), len(want))
	}
	return err == nil
}
