package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/node"
)

// backup copies the directory of node i, which is down.
func (c *Cluster) backup(i int) string {
	c.t.Helper()
	to := filepath.Join(c.t.TempDir(), "copy")
	if err := os.CopyFS(to, os.DirFS(c.nodes[i-1].dir)); err != nil {
		c.t.Fatal(err)
	}
	return to
}

// restore replaces the directory of node i, which is down, by a copy.
func (c *Cluster) restore(i int, backup string) {
	c.t.Helper()
	if err := errors.Join(os.RemoveAll(c.nodes[i-1].dir), os.Rename(backup, c.nodes[i-1].dir)); err != nil {
		c.t.Fatal(err)
	}
}

// noticesOf gives what `dcctl status` on node asked says about node i.
func (c *Cluster) noticesOf(ctx context.Context, asked, i int) (string, error) {
	cc, err := c.dialAdmin(c.nodes[asked-1])
	if err != nil {
		return "", err
	}
	defer cc.Close()
	st, err := dcpb.NewAdminClient(cc).Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
	for _, n := range st.GetNodes() {
		if n.Id == uint64(i) {
			return strings.Join(n.Notices, "\n"), nil
		}
	}
	return "", errors.Join(err, errors.New("the status does not list the node"))
}

func (c *Cluster) waitNotice(t *testing.T, asked, i int, text string) {
	t.Helper()
	eventually(t, "the notice "+text, func(ctx context.Context) error {
		got, err := c.noticesOf(ctx, asked, i)
		if err == nil && !strings.Contains(got, text) {
			err = fmt.Errorf("node %d has %q", i, got)
		}
		return err
	})
}

// waitRecovered waits until node i has been found rolled back, and votes again in every group.
func (c *Cluster) waitRecovered(t *testing.T, i int) {
	t.Helper()
	eventually(t, "the old replicas to be replaced", func(ctx context.Context) error {
		got, err := c.noticesOf(ctx, i, i)
		if err == nil && (!strings.Contains(got, "old copy") || strings.Contains(got, "suspended")) {
			err = fmt.Errorf("node %d has %q", i, got)
		}
		return err
	})
	// A leader lists the old replica as a voter until it has replaced it, so its report must be as new as the node's.
	c.Wait("the new replicas to vote", func(st *dcpb.MetaStatusReply) string {
		for _, n := range st.Nodes {
			notices := strings.Join(n.Notices, "\n")
			if n.Id == uint64(i) && (!strings.Contains(notices, "old copy") || strings.Contains(notices, "suspended")) {
				return "the last heartbeat is of the old replicas"
			}
		}
		for _, g := range st.Groups {
			for _, r := range g.Replicas {
				if r.Node == uint64(i) && (r.Role != "voter" || r.Applied == 0 || r.Applied > g.Commit) {
					return g.String()
				}
			}
		}
		return ""
	})
	c.WaitWhole()
}

func (c *Cluster) quarantined(i int) []string {
	kept, _ := filepath.Glob(filepath.Join(c.nodes[i-1].dir, "aside", "g*"))
	return kept
}

// noAlarm checks that no node has been taken for an old copy.
func (c *Cluster) noAlarm(t *testing.T) {
	t.Helper()
	c.WaitWhole()
	for i := 1; i <= c.Len(); i++ {
		eventually(t, "a status without an alarm", func(ctx context.Context) error {
			got, err := c.noticesOf(ctx, i, i)
			if err == nil && strings.Contains(got, "old copy") {
				t.Fatalf("node %d: %s", i, got)
			}
			return err
		})
	}
}

// startClone starts a daemon on a copy of node i's directory, at another address.
func (c *Cluster) startClone(i int, dir string) (*node.Node, error) {
	c.t.Helper()
	const number = 99 // in the network: faults of node i do not touch the clone
	lis, err := c.net.listen(number, c.net.host(number)+":0")
	if err != nil {
		c.t.Fatal(err)
	}
	n, err := node.Start(node.Config{
		Dir: dir, NoMount: true, Listener: lis, Dial: c.net.dialer(number), Log: c.log,
		AdminListener: newMemoryListener(lis.Addr()),
		Fatal:         func(err error) { c.t.Errorf("the clone of node %d must not go on: %v", i, err) },
	})
	if err == nil {
		c.t.Cleanup(func() { _ = n.Abort(context.Background()) })
	}
	return n, err
}

func TestAnOldCopyDoesNotHelpToLoseAWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.Stop(2)
		old := c.backup(2)
		c.Restart(2)
		c.WaitWhole()
		c.Kill(3)
		c.put(t, 1, "only on 1 and 2")
		c.Kill(1)
		c.Kill(2)

		c.restore(2, old)
		for range 3 { // more starts than the newer state had
			c.Restart(2)
			c.Stop(2)
		}
		c.Restart(2)
		c.Restart(3)
		c.waitNotice(t, 3, 2, "suspended until their groups have a leader: meta")
		c.Kill(2) // the suspension is durable
		c.Restart(2)
		c.waitNotice(t, 2, 2, "suspended until their groups have a leader: meta")
		if kept := c.quarantined(2); len(kept) > 0 {
			t.Fatalf("replicas were given up while their groups had no leader: %v", kept)
		}

		c.Restart(1) // it remembers a mark of the lost state too, which must not raise a second alarm
		c.waitRecovered(t, 2)
		c.waitNotice(t, 1, 2, "as n3 noticed")
		if kept := c.quarantined(2); len(kept) != 6 {
			t.Errorf("the old states of 6 groups should be kept, found %v", kept)
		}
		c.put(t, 1, "commits the promotion")
		c.Kill(1)
		c.has(t, 3, "only on 1 and 2")
	})
}

func TestACopyOfARunningNodeIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		// A stopped node's files with the history of a running one: a copy that is not atomic might not open at all.
		c.Stop(2)
		old := c.backup(2)
		c.Restart(2)
		c.WaitWhole()
		read := func(i int, name string) []byte {
			b, err := os.ReadFile(filepath.Join(c.nodes[i-1].dir, name))
			if err != nil {
				t.Fatal(err)
			}
			return b
		}
		if err := os.WriteFile(filepath.Join(old, "history"), read(2, "history"), 0o600); err != nil {
			t.Fatal(err)
		}
		// Node 1 has a slot of 64 bytes for each node. Its second change from here on is to a mark that the copy lacks.
		writes := 0
		for range 2 {
			before := read(1, "peers")[2*64:][:44]
			eventually(t, "node 1 to learn a later mark", func(context.Context) error {
				writes++
				c.put(t, 1, fmt.Sprint("t", writes))
				if slices.Equal(before, read(1, "peers")[2*64:][:44]) {
					return errors.New("it has not")
				}
				return nil
			})
		}
		c.Kill(2)
		c.restore(2, old)
		c.Restart(2)
		c.waitRecovered(t, 2)
	})
}

func TestCrashesMovesAndAFullRestoreRaiseNoAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		for i := 1; i <= 3; i++ {
			c.put(t, i, fmt.Sprint("before", i))
			c.Kill(i)
			if i == 2 {
				c.restore(i, c.backup(i))
				c.rehouse(i)
			}
			c.Restart(i)
		}
		c.noAlarm(t)
		var copies []string
		for i := 1; i <= 3; i++ {
			c.Stop(i)
			copies = append(copies, c.backup(i))
		}
		for i := 1; i <= 3; i++ {
			c.Restart(i)
		}
		c.put(t, 1, "after the backup")
		for i := 1; i <= 3; i++ {
			c.Stop(i)
			c.restore(i, copies[i-1])
		}
		for i := 1; i <= 3; i++ {
			c.Restart(i)
		}
		c.noAlarm(t)
		c.has(t, 2, "before3")
	})
}

func TestAMajorityOfOldCopiesWaitsForTheOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		old := map[int]string{}
		for i := 2; i <= 3; i++ {
			c.Stop(i)
			old[i] = c.backup(i)
			c.Restart(i)
			c.WaitWhole()
		}
		c.put(t, 1, "kept by node 1")
		c.WaitWhole()
		for i := 2; i <= 3; i++ {
			c.Kill(i)
			c.restore(i, old[i])
		}
		for i := 2; i <= 3; i++ {
			c.Restart(i)
			c.waitNotice(t, 1, i, "suspended")
		}
		if _, err := node.AcceptRollback(c.nodes[1].dir); !errors.Is(err, dc.Busy) {
			t.Fatalf("accepting the rollback of a running node: %v", err)
		}
		c.Stop(2)
		if groups, err := node.AcceptRollback(c.nodes[1].dir); err != nil || !slices.Contains(groups, "kv/0") {
			t.Fatalf("accepting the rollback: %v, %v", groups, err)
		}
		if _, err := node.AcceptRollback(c.nodes[1].dir); !errors.Is(err, dc.NotFound) {
			t.Fatalf("accepting it again: %v", err)
		}
		c.Restart(2)
		c.waitRecovered(t, 3)
		c.has(t, 2, "kept by node 1")
	})
}

func TestTheNewerDirectoriesCanBePutBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		old, newer := map[int]string{}, map[int]string{}
		for i := 2; i <= 3; i++ {
			c.Stop(i)
			old[i] = c.backup(i)
			c.Restart(i)
			c.WaitWhole()
		}
		c.put(t, 1, "after the backup")
		for i := 2; i <= 3; i++ {
			c.Stop(i)
			newer[i] = c.backup(i)
			c.restore(i, old[i])
		}
		for i := 2; i <= 3; i++ {
			c.Restart(i)
			c.waitNotice(t, 1, i, "suspended")
		}
		for i := 2; i <= 3; i++ {
			c.Stop(i)
			c.restore(i, newer[i])
		}
		for i := 2; i <= 3; i++ {
			c.Restart(i)
		}
		c.noAlarm(t)
		c.has(t, 2, "after the backup")
	})
}

func TestTheLaterOfTwoDaemonsIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.Stop(2)
		first, second := c.backup(2), c.backup(2)
		c.Restart(2)
		c.WaitWhole()
		refused := func(err error) {
			t.Helper()
			if !errors.Is(err, dc.Exists) || !strings.Contains(err.Error(), "already running at "+c.nodes[1].address) {
				t.Fatalf("the clone ends with: %v", err)
			}
		}
		ended := func(n *node.Node) (err error) {
			t.Helper()
			eventually(t, "the clone to end", func(ctx context.Context) error {
				select {
				case err = <-n.Ended():
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			})
			return err
		}

		_, err := c.startClone(2, first)
		refused(err)
		c.waitNotice(t, 1, 2, "a second daemon with its identity")

		c.Cut(2, 99) // now only the peers can tell
		clone, err := c.startClone(2, first)
		if err == nil {
			err = ended(clone)
		}
		refused(err)
		c.noAlarm(t)

		// While the original is cut off, the clone passes for the node. The original takes over again when it returns.
		c.Isolate(2)
		if clone, err = c.startClone(2, second); err != nil {
			t.Fatal(err)
		}
		atAddress := func(address string) {
			t.Helper()
			c.Wait("node 2 to be at "+address, func(st *dcpb.MetaStatusReply) string {
				if got := st.Nodes[1].Address; got != address {
					return got
				}
				return ""
			})
		}
		atAddress(clone.Address())
		c.Wait("the clone to vote", func(st *dcpb.MetaStatusReply) string {
			if got := strings.Join(st.Nodes[1].Notices, "\n"); !strings.Contains(got, "old copy") ||
				strings.Contains(got, "suspended") {
				return got
			}
			return ""
		})
		eventually(t, "a peer to learn the clone's epoch", func(context.Context) error {
			marks, err := os.ReadFile(filepath.Join(c.nodes[0].dir, "peers"))
			if err == nil && marks[2*64+8] == 0 { // a slot has 64 bytes, and the epoch follows the node's id
				err = errors.New("it has not")
			}
			return err
		})
		c.Heal()
		refused(ended(clone))
		if err := clone.Abort(t.Context()); err != nil {
			t.Fatal(err)
		}
		atAddress(c.nodes[1].address)
		c.waitRecovered(t, 2)
	})
}

func TestACopyFromBeforeTheOthersJoinedIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 1)
		c.Stop(1)
		old := c.backup(1)
		c.Restart(1)
		c.Add()
		c.Add()
		c.WaitWhole()
		c.put(t, 2, "of three nodes")
		c.Stop(1)
		c.restore(1, old)
		c.Restart(1)
		c.waitRecovered(t, 1)
		c.has(t, 1, "of three nodes")
	})
}

func TestTheBlocksThatAnOldCopyLacksAreCopiedUnasked(t *testing.T) {
	t.Parallel()
	option, data := mounted(t)
	c := Start(t, 3, option)
	c.Stop(2)
	old := c.backup(2)
	c.Restart(2)
	c.WaitWhole()
	content := []byte(strings.Repeat("in a block that the copy lacks\n", 10_000))
	if err := os.WriteFile(filepath.Join(data(2), "file"), content, 0o644); err != nil {
		t.Fatal(err)
	}
	stored := func(context.Context) error {
		segments, _ := filepath.Glob(filepath.Join(c.nodes[1].dir, "blocks", "seg-*"))
		for _, name := range segments {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), "that the copy lacks") {
				return nil
			}
		}
		return errors.New("node 2 does not have it")
	}
	eventually(t, "the block to be stored", stored)
	c.Stop(2)
	c.restore(2, old)
	c.Restart(2)
	c.waitRecovered(t, 2)
	eventually(t, "the block to be copied again", stored)
}

func TestALeaderWithoutAMajorityDoesNotConfirmItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		confirms := func(ctx context.Context, i int) (confirmed bool) {
			call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
				req := &dcpb.ClockRequest{Header: h, ConfirmGroup: uint64(dc.MetaGroup)}
				reply, err := dcpb.NewClockClient(cc).Wall(ctx, req)
				confirmed = reply.GetConfirmed()
				return err
			}
			return c.Client(i).OnNode(ctx, dc.NodeID(i), call) == nil && confirmed
		}
		c.WaitWhole()
		leader := 0
		eventually(t, "the leader to confirm itself", func(ctx context.Context) error {
			if leader = leader%3 + 1; !confirms(ctx, leader) {
				return errors.New("no node has")
			}
			return nil
		})
		c.Isolate(leader)
		if confirms(t.Context(), leader) {
			t.Fatal("a leader that is cut off confirms itself")
		}
	})
}
