package model

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"missingos/srv/dcpb"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
	"missingos/tests/internal/evidence"
)

func TestModel(t *testing.T) {
	if os.Getenv(clientsEnv) != "" {
		runClients(t)
		return
	}
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("it runs real daemons, and needs root")
	}
	if text := os.Getenv("DC_SOAK"); text != "" {
		length, err := time.ParseDuration(text)
		must(t, err)
		soak(t, length)
		return
	}
	seeds := ciSeeds
	if text := os.Getenv("DC_MODEL_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		must(t, err)
		seeds = []uint64{seed}
	} else if os.Getenv("DC_LONG") != "" {
		seeds = append(seeds, rand.Uint64N(1e9), rand.Uint64N(1e9), rand.Uint64N(1e9))
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) { run(t, newPlan(seed), "") })
	}
}

// soak builds the programs before it begins, so that the source may change while it runs.
func soak(t *testing.T, length time.Duration) {
	dir, err := os.MkdirTemp("", "dc-soak-") // unlike t.TempDir, it can be opened to the users of tasks
	must(t, err)
	defer os.RemoveAll(dir)
	must(t, os.Chmod(dir, 0o755))
	bin := func(scale binaries.Scale) string { return filepath.Join(dir, fmt.Sprint(scale)) }
	for _, scale := range []binaries.Scale{binaries.Real, binaries.Fast} {
		must(t, binaries.Install(bin(scale), scale))
	}
	for began := time.Now(); time.Since(began) < length; {
		p := newPlan(rand.Uint64N(1e9))
		t.Run(fmt.Sprint("seed", p.seed), func(t *testing.T) { run(t, p, bin(p.scale)) })
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// An operator causes the faults of a run, and administers its cluster.
type operator struct {
	*daemons.Cluster
	plan   plan
	random *rand.Rand
	tell   func(event) // returns when the clients have handled it
	backup span        // from the first attempt to the success
}

// run tests the programs in bin, or builds them if that is empty.
func run(t *testing.T, p plan, bin string) {
	t.Log(p)
	evidence.Seed(t, fmt.Sprint("DC_MODEL_SEED=", p.seed))
	cfg := p.cluster()
	cfg.Bin = bin
	o := &operator{Cluster: cfg.Start(t), plan: p, random: rand.New(rand.NewPCG(p.seed, 1))}
	defer o.checkLogs()
	o.AddStores()
	if p.has(groups) {
		o.mustDcctl(1, "data", "spread", "--dirs", pick(o.random, "top", "all"))
	}
	o.mustDcctl(1, "ssh", "start", "--memory", "64M")
	o.WatchHolders(50 * time.Millisecond)
	o.mustDcctl(1, "address", "add", floatingIP+"/24")
	o.tell = startClients(t, o.Dir)
	o.tell(event{Kind: begin, Seed: p.seed, Hub: o.Nets[0]})
	o.RestartEach()
	o.tell(event{Kind: recovered})
	whole := o.AwaitWhole()
	for _, r := range p.rounds {
		if o.strike(r, whole); !r.hurry {
			whole = o.AwaitWhole()
			o.tell(event{Kind: recovered})
		}
	}
	o.tell(event{Kind: stop})
	if p.codes() {
		o.rereadPieces()
	}
	o.checkData()
	o.Await("all replicas to be compared", func() error {
		_, err := o.Dcctl(2, "group", "check")
		if err != nil && strings.Contains(err.Error(), "differ") {
			t.Fatal(err)
		}
		return err
	})
	if p.has(backup) {
		o.Restore(o.backupDir())
		o.mustDcctl(restoredNode, "data", "check", "--read")
		o.tell(event{Kind: restored, Backup: o.backup})
	}
	o.tell(event{Kind: end})
}

func (o *operator) mustDcctl(node int, args ...string) {
	o.Await("dcctl "+strings.Join(args, " "), func() error {
		_, err := o.Dcctl(node, args...)
		return err
	})
}

// onlyLeftovers matches a report of nothing but copies and pieces that no block's row names.
var onlyLeftovers = regexp.MustCompile(`^(surplus\tblock \S+\tn\d has a surplus .*\n)+$`)

// checkData accepts the copies that a fault has left behind, since a node deletes those only within an hour.
func (o *operator) checkData() {
	o.Await("dcctl data check", func() error {
		out, err := o.Dcctl(1, "data", "check", "--read")
		if err == nil && out != "" && !onlyLeftovers.MatchString(out) {
			return errors.New(out)
		}
		return err
	})
}

func (o *operator) backupDir() string { return filepath.Join(o.Dir, "backup") }

// strike causes one fault. Moves and a backup begin just before it, on another node.
func (o *operator) strike(r round, whole []*dcpb.AdminGroup) {
	text := fmt.Sprintf("n%d is %s (moves: %t, backup: %t)", r.node, r.fault.Name, r.moves, r.backup)
	o.T.Log(time.Now().Format(timeFormat), text)
	o.tell(event{Kind: fault, Node: r.node, Text: text, Fills: r.fills()})
	other := 1 + r.node%daemons.Nodes
	ctx, cancel := context.WithCancel(o.T.Context())
	var beside sync.WaitGroup
	defer beside.Wait()
	defer cancel()
	if r.moves {
		random := rand.New(rand.NewPCG(o.random.Uint64(), 0))
		beside.Go(func() { o.move(ctx, other, whole, random) })
		beside.Go(func() { _, _ = o.Dcctl(other, "address", "move", floatingIP, fmt.Sprint("n", r.node)) })
	}
	var backupErr error
	backUp := func() error {
		_, backupErr = o.Dcctl(other, "backup", "create", o.backupDir())
		o.backup.To = time.Now()
		return backupErr
	}
	if r.backup {
		o.backup.From = time.Now()
		beside.Go(func() { _ = backUp() })
	}
	o.Last(o.random, 0, 2)
	r.fault.Do(o.Cluster, r.node, o.random)
	cancel()
	if beside.Wait(); backupErr != nil {
		o.Await("a backup", backUp)
	}
}

// move moves leaders, slots and ranges until ctx ends. A fault may refuse a move or interrupt it.
func (o *operator) move(ctx context.Context, node int, whole []*dcpb.AdminGroup, r *rand.Rand) {
	for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
		commands := []string{fmt.Sprintf("group move %s --leader n%d", pick(r, whole...).Name, 1+r.IntN(o.Size()))}
		if o.plan.has(groups) {
			table, key := pick(r, movedTables...), pick(r, splitKeys...)
			listing, _ := o.Dcctl(node, "data", "slots")
			slot := pick(r, append(slotNumber.FindAllString(listing, -1), "0")...)
			if r.IntN(2) == 0 {
				slot = o.split(node, slot, 1+r.IntN(4))
			}
			commands = append(commands,
				fmt.Sprintf("data move --timeout 30s %s data/%d", slot, r.IntN(daemons.Nodes)),
				fmt.Sprintf("data move --timeout 30s %s data/%d", slot, r.IntN(daemons.Nodes)),
				fmt.Sprintf("kv move %s %s kv/%d", table, pick(r, "-", key), r.IntN(daemons.Nodes)),
				fmt.Sprintf("kv move %s %s kv/%d", table, pick(r, "-", key), r.IntN(daemons.Nodes)),
				fmt.Sprintf("kv %s %s %s", pick(r, "split", "merge"), table, key),
			)
		}
		command := pick(r, commands...)
		_, err := o.Dcctl(node, strings.Fields(command)...)
		outcome, _, _ := strings.Cut(fmt.Sprint(err), "\n")
		o.T.Logf("%s   dcctl %s: %s", time.Now().Format(timeFormat), command, outcome)
	}
}

// split returns a new slot with some files of another, or that slot if it cannot be split now.
func (o *operator) split(node int, slot string, files int) string {
	out, err := o.Dcctl(node, "data", "split", "--timeout", "5s", slot, fmt.Sprint(files))
	if err != nil {
		return slot
	}
	made := strings.TrimSpace(out)
	o.T.Logf("%s   dcctl data split %s %d: %s", time.Now().Format(timeFormat), slot, files, made)
	return made
}

var (
	slotNumber = regexp.MustCompile(`(?m)^\d+`)
	crash      = regexp.MustCompile(`(?m)^(panic|fatal error): .*\n.*|the daemon must stop.*`)
	noSpace    = regexp.MustCompile(`SIGBUS|no space`)
)

// checkLogs looks for crashes, since a daemon that has exited is simply started again. A daemon may stop when its disk
// has no free byte, also of SIGBUS if space returns before its handler looks (docs/design/space.md#a-full-drive).
func (o *operator) checkLogs() {
	filled := slices.ContainsFunc(o.plan.rounds, round.fills)
	for node := restoredNode; node <= o.Size(); node++ {
		for _, text := range crash.FindAllString(o.Log(node), -1) {
			if !filled || !noSpace.MatchString(text) {
				o.T.Errorf("n%d has crashed: %s", node, text)
			}
		}
	}
}

// startClients starts the process of the clients. It ends the test if they fail or hang.
func startClients(t *testing.T, dir string) (tell func(event)) {
	output, err := os.Create(filepath.Join(dir, "clients.log"))
	must(t, err)
	defer output.Close()
	answers, answering, err := os.Pipe()
	must(t, err)
	defer answering.Close()
	cmd := exec.Command(os.Args[0], "-test.run=^TestModel$", "-test.v")
	cmd.Env = append(os.Environ(), clientsEnv+"="+dir)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = output, output, []*os.File{answering}
	events, err := cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		go func() { _ = cmd.Wait() }() // a call that hangs ends only with its daemon
		_ = answers.Close()
		printed, _ := os.ReadFile(output.Name())
		t.Logf("the clients:\n%s", printed)
	})
	evidence.Watch(t)
	return func(e event) {
		_ = json.NewEncoder(events).Encode(e) // if they have ended, there is no answer
		hung := time.AfterFunc(3*daemons.WaitTimeout, func() {
			evidence.Keep(t)
			_ = cmd.Process.Signal(syscall.SIGQUIT)
		})
		defer hung.Stop()
		must(t, answers.SetReadDeadline(time.Now().Add(4*daemons.WaitTimeout)))
		if _, err := answers.Read(make([]byte, 1)); err != nil {
			t.Fatalf("the clients have failed before or at the event %q", e.Kind)
		}
	}
}
