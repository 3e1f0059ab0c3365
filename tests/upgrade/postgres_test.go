package upgrade

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"missingos/tests/need"
)

// postgresSpec takes a node, the directory of the programs, an address and a port. With so few buffers, pages are
// written and read again all the time. SIGQUIT stops the server without a checkpoint.
const postgresSpec = `#!/bin/sh -e
#dc name=db type=service user=postgres cpu=0.1 memory=512M stop-signal=QUIT constraints=node==%[1]s
#dc volumes=/var/lib/db=/dc/data/db:exclusive
cd /var/lib/db
echo $DC_NODE >> starts
[ -d data ] || %[2]s/initdb -N -k --wal-segsize=1 -A trust data
echo host all all 127.0.0.0/8 trust > data/pg_hba.conf
exec %[2]s/postgres -D data -h %[3]s -p %[4]s -k '' -c max_wal_size=16MB -c shared_buffers=2MB
`

// A database is PostgreSQL as a task on a volume, with one pgbench that keeps its connections.
type database struct {
	*cluster
	bin, host, port string
	pgbench         *exec.Cmd
	report          strings.Builder // of pgbench
	ended           chan error
}

func (c *cluster) startDatabase(m *machine) *database {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pg_amcheck")
	if len(found) == 0 {
		need.Missing(c.t, "PostgreSQL")
	}
	d := &database{cluster: c, bin: filepath.Dir(slices.Max(found)), ended: make(chan error, 1)}
	d.serveOn(m)
	d.call("pgbench", "-i", "-q")
	d.pgbench = d.client("pgbench", "-n", "-c", "2", "-R", "30", "-T", "3600")
	d.pgbench.Stdout, d.pgbench.Stderr = &d.report, &d.report
	must(c.t, d.pgbench.Start())
	go func() { d.ended <- d.pgbench.Wait() }()
	return d
}

// serveOn starts the server on a node, or moves it there.
func (d *database) serveOn(m *machine) {
	d.host, d.port, _ = net.SplitHostPort(freeAddress(d.t))
	spec := fmt.Appendf(nil, postgresSpec, m.name, d.bin, d.host, d.port)
	must(d.t, os.WriteFile(m.mount()+"/jobs/new", spec, 0o644))
	d.await("PostgreSQL serves on "+m.name, func() error {
		if err := d.client("pg_isready").Run(); err != nil {
			log, _ := os.ReadFile(m.mount() + "/jobs/db/log")
			return fmt.Errorf("%w\n%s", err, log)
		}
		return nil
	})
}

// goesOn waits for another commit.
func (d *database) goesOn() {
	d.t.Helper()
	before := d.transactions()
	d.await("pgbench goes on", func() error {
		if len(d.ended) > 0 {
			d.t.Fatalf("pgbench has ended: %v\n%s", <-d.ended, &d.report)
		}
		if d.transactions() == before {
			return errors.New("it commits nothing")
		}
		return nil
	})
}

// stopLoad returns the number of transactions that were acknowledged. None may have failed.
func (d *database) stopLoad() string {
	must(d.t, d.pgbench.Process.Signal(syscall.SIGALRM)) // to pgbench, its time is over
	err := <-d.ended
	count := regexp.MustCompile(`actually processed: (\d+)`).FindStringSubmatch(d.report.String())
	if err != nil || count == nil {
		d.t.Fatalf("pgbench: %v\n%s", err, &d.report)
	}
	return count[1]
}

func (d *database) verify(acknowledged string) {
	if got := d.transactions(); got != acknowledged {
		d.t.Errorf("the database has %s transactions, but %s were acknowledged", got, acknowledged)
	}
	const excess = "select (select sum(abalance) from pgbench_accounts) - (select sum(delta) from pgbench_history)"
	if got := d.call("psql", "-XAtc", excess); got != "0" {
		d.t.Errorf("the balances differ from the history by %s", got)
	}
	d.call("pg_amcheck", "--install-missing", "--heapallindexed", "--schema", "public")
	d.t.Logf("%s transactions were acknowledged", acknowledged)
}

func (d *database) transactions() string {
	return d.call("psql", "-XAtc", "select count(*) from pgbench_history")
}

func (d *database) call(program string, args ...string) string {
	d.t.Helper()
	out, err := d.client(program, args...).CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func (d *database) client(program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(d.t.Context(), filepath.Join(d.bin, program), args...)
	cmd.Env = []string{"PGHOST=" + d.host, "PGPORT=" + d.port, "PGUSER=postgres", "PGDATABASE=postgres"}
	return cmd
}
