package datafs_test

import (
	"bufio"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
)

func TestLMDBReadsAndWaitsBesideAnOpenTransactionElsewhere(t *testing.T) {
	n := newSharingNode(t)
	for engine, dirs := range map[string][]string{
		"lmdb": {n.data, n.task, n.other}, "writemap": {n.other, n.holder, n.data},
	} {
		use := func(i int) func(string, any) { return useDatabase(t, engine, dirs[i]+"/"+engine, "off") }
		writer := use(0)
		writer("add() and begin()", "True")
		others := []func(string, any){use(1), use(2)}
		for _, other := range others {
			other("count()", 1)
			other("add_later()", "True")
			other("count()", 1)
		}
		writer("txn.commit()", "None")
		for _, other := range others {
			other("later.result(30) > 2", "True")
		}
		writer("count()", 4)
	}
}

func TestTwoWritersOfLMDBReadEachOthersDatabase(t *testing.T) {
	a, b := twoMounts(t)
	users := map[string]func(string, any){
		a + "/b": useDatabase(t, "lmdb", a+"/a", "off"), b + "/a": useDatabase(t, "lmdb", b+"/b", "off"),
	}
	for _, user := range users {
		user("add() and begin()", "True")
	}
	for path, user := range users {
		user(fmt.Sprintf("len(list(lmdb.open(%q, subdir=False).begin().cursor()))", path), 1)
	}
	for _, user := range users {
		user("txn.commit() or count()", 2)
	}
}

// startLMDB is useDatabase for a process that does not end well. It waits until line has given True.
func startLMDB(t *testing.T, path, line string) *exec.Cmd {
	cmd := exec.Command("/usr/bin/python3", "-c", databaseUser, "lmdb", path, "full")
	cmd.Stdin = strings.NewReader(line + "\n__import__('time').sleep(60)\n")
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	answer, _ := bufio.NewReader(out).ReadString('\n')
	wantAnswer(t, answer, "True")
	return cmd
}

func TestAWriterOfLMDBGoesOnWhenTheHolderElsewhereEnds(t *testing.T) {
	for _, end := range []string{"killed", "killed beside a reader", "cut off"} {
		t.Run(end, func(t *testing.T) {
			c := datatest.New(t, 3, datatest.ShortLocks())
			a, b := mount(t, c, 1), mount(t, c, 2)
			waiter := useDatabase(t, "lmdb", a+"/db", "full")
			if end == "killed beside a reader" {
				useDatabase(t, "lmdb", b+"/db", "full")
			}
			holder := startLMDB(t, b+"/db", "add() and begin()")
			waiter("add_later()", "True")
			if end == "cut off" {
				c.Deafen(2, true)
				defer c.Deafen(2, false)
			} else {
				check(t, holder.Process.Kill())
			}
			waiter("later.result(30)", 2)
		})
	}
}

func TestAWaiterForLMDBThatLosesItsLocksFailsAndFreesNoMutex(t *testing.T) {
	try := func(t *testing.T, a, b, third string, lose func()) {
		writer := useDatabase(t, "lmdb", a+"/db", "full")
		writer("add() and begin()", "True")
		waiter := startLMDB(t, b+"/db", "count() and add_later()")
		lose()
		if _ = waiter.Wait(); waiter.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGBUS {
			t.Errorf("the waiter ends with %v, want SIGBUS", waiter.ProcessState)
		}
		next := useDatabase(t, "lmdb", third+"/db", "full")
		next("count() and add_later()", "True")
		writer("txn.commit()", "None")
		next("later.result(30)", 3)
	}
	t.Run("crash", func(t *testing.T) {
		n := newRestartingNode(t)
		try(t, n.other, n.data, n.data, func() { n.crash(t, nil) })
	})
	t.Run("lease", func(t *testing.T) {
		c := datatest.New(t, 3, datatest.ShortLocks())
		try(t, mount(t, c, 1), mount(t, c, 2), mount(t, c, 3), func() { c.Oversleep(2, file.LockTTL) })
	})
}

func TestAHeldMutexOfLMDBAndItsWaitersOutliveARestart(t *testing.T) {
	n := newRestartingNode(t)
	writer, reader := useDatabase(t, "lmdb", n.data+"/db", "off"), useDatabase(t, "lmdb", n.other+"/db", "off")
	waiter := useDatabase(t, "lmdb", n.runTask(t).data+"/db", "off")
	writer("add() and begin()", "True")
	waiter("count() and add_later()", "True")
	n.restart(t, nil)
	reader("count()", 1)
	n.restart(t, nil)
	writer("txn.commit()", "None")
	waiter("later.result(30)", 3)
}

func TestAWriterOfLMDBIsWokenBesideABusyReader(t *testing.T) {
	n := newSharingNode(t)
	writer, waiter := useDatabase(t, "lmdb", n.data+"/db", "off"), useDatabase(t, "lmdb", n.other+"/db", "off")
	writer("add() and begin()", "True")
	waiter("add_later()", "True")
	startLMDB(t, n.task+"/db", "True\nall(iter(count, 3))")
	writer("txn.commit()", "None")
	waiter("later.result(30)", 3)
}

func TestAMutexOfLMDBIsFreedIfItsHolderDiesOnAFullCluster(t *testing.T) {
	n := newRestartingNode(t)
	useDatabase(t, "lmdb", n.data+"/db", "off") // which keeps the member alive
	holder, next := startLMDB(t, n.data+"/db", "add() and begin()"), useDatabase(t, "lmdb", n.other+"/db", "off")
	next("count()", 1)
	n.full.Store(true)
	_, _ = holder.Process.Kill(), holder.Wait()
	n.full.Store(false)
	next("(add_later(), later.result(30))[1]", 2)
}

func TestOnAFullClusterADatabaseStaysWithItsWriterAndOthersFail(t *testing.T) {
	n := newRestartingNode(t)
	writer := useDatabase(t, "lmdb", n.data+"/db", "off")
	writer("add()", 1)
	n.full.Store(true)
	defer n.full.Store(false)
	writer("add()", 2)
	reader := exec.Command("/usr/bin/python3", "-c",
		"import lmdb, sys; lmdb.open(sys.argv[1], subdir=False, readonly=True).begin()", n.other+"/db")
	if err := reader.Run(); err == nil {
		t.Error("the reader has begun without the last commit")
	}
	writer("count()", 2)
	n.full.Store(false)
	useDatabase(t, "lmdb", n.other+"/db", "off")("count()", 2)
}
