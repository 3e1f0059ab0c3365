package survive

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/tests/internal/daemons"
	"missingos/tests/internal/netns"
)

// A program is a database server, and what a client says to it. Every request and every answer is one line.
//
// A commit adds rows under its id, and moves money from one of ten accounts to another. It also counts its rows in a
// total, so that a commit which is there in part shows.
type program struct {
	name string
	port int
	user string
	// prepare and check are scripts that run in the mount, before the service's first start and after its last stop.
	prepare, check string
	first, command string // of the task
	volumes        string // that line of its spec
	connect        func(c *daemons.Cluster, node int) (*session, error)
	layout         layout
	hostCommand    []string // of the layout onHost, without the file and the port

	schema     string
	commit     func(c commit) string // answered by "ok"
	checkpoint string                // has the server write and sync its files; answered by "ok"
	dump       string                // answered by the sum of the accounts, the total, and ID:ROWS for each commit
	checkLive  func(c *daemons.Cluster, node int) error
}

type commit struct{ id, rows, bytes, from, to int }

// A session is a connection of a client.
type session struct {
	in    io.Writer
	out   *bufio.Reader
	close func()
}

func (s *session) ask(request string) (string, error) {
	defer time.AfterFunc(daemons.WaitTimeout/2, s.close).Stop()
	if _, err := io.WriteString(s.in, request+"\n"); err != nil {
		return "", err
	}
	answer, err := s.out.ReadString('\n')
	return strings.TrimSpace(strings.TrimPrefix(answer, "+")), err // Redis begins a line of text with a plus
}

func (s *session) do(request string) error {
	answer, err := s.ask(request)
	if answer != "ok" {
		return errors.Join(fmt.Errorf("the answer is %.200q", answer), err)
	}
	return nil
}

func dial(port int) func(c *daemons.Cluster, node int) (*session, error) {
	return func(c *daemons.Cluster, node int) (*session, error) {
		conn, err := c.Nets[0].Dial(fmt.Sprint(netns.Address(node), ":", port), time.Second)
		if err != nil {
			return nil, err
		}
		return &session{conn, bufio.NewReader(conn), func() { _ = conn.Close() }}, nil
	}
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

const (
	sqlSchema = `create table if not exists entries (id int, n int, pad text, primary key (id, n)); ` +
		`create table if not exists accounts (id int primary key, balance int); ` +
		`insert into accounts values (0,0),(1,0),(2,0),(3,0),(4,0),(5,0),(6,0),(7,0),(8,0),(9,0),(10,0) ` +
		`on conflict do nothing; select 'ok';`
	// Account 10 is the total. Its row is locked first, so that commits do not deadlock.
	sqlCommit = `%s; update accounts set balance = balance + %d where id = 10; ` +
		`update accounts set balance = balance - %[3]d where id = %d; ` +
		`update accounts set balance = balance + %[3]d where id = %[5]d; ` +
		`with recursive series(n) as (select 1 union all select n + 1 from series where n < %[2]d) ` +
		`insert into entries select %[3]d, n, %[6]s from series; commit; select 'ok';`
	sqlDump = `select (select sum(balance) from accounts where id < 10) || ' ' || ` +
		`(select balance from accounts where id = 10) || ' ' || coalesce((select %s(id || ':' || n, ' ') ` +
		`from (select id, count(pad) as n from entries group by id) as commits), '');`
)

func postgresBin(t *testing.T) string {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pg_amcheck")
	if len(found) == 0 {
		t.Fatal("PostgreSQL is not installed; run make deps")
	}
	return filepath.Dir(slices.Max(found))
}

func postgres(t *testing.T, r *rand.Rand) *program {
	bin := postgresBin(t)
	const port, as = 5432, "setpriv --reuid=postgres --regid=postgres --clear-groups "
	server := func(node int) []string { return []string{"-h", netns.Address(node), "-U", "postgres"} }
	return &program{
		name: "postgres", port: port, user: "postgres",
		prepare: "install -d -o postgres -m 700 data/postgres; " +
			as + bin + "/initdb -N -k --wal-segsize=1 -A trust $PWD/data/postgres; " +
			"echo host all all samenet trust >> data/postgres/pg_hba.conf",
		command: fmt.Sprintf("%s/postgres -D /dc/data/postgres -h '*' -k /tmp -c max_wal_size=16MB "+
			"-c shared_buffers=%s -c bgwriter_lru_maxpages=%d -c wal_sync_method=%s",
			bin, pick(r, "1MB", "2MB"), pick(r, 0, 0, 100), pick(r, "fdatasync", "fsync", "open_datasync")),
		check: bin + "/pg_checksums --check data/postgres",
		connect: func(c *daemons.Cluster, node int) (*session, error) {
			probe, err := dial(port)(c, node)
			if err != nil {
				return nil, err
			}
			probe.close()
			return startPsql(c, append([]string{bin + "/psql", "-XAtq", "-v", "ON_ERROR_STOP=1"}, server(node)...))
		},
		schema: "create extension if not exists amcheck; " + sqlSchema,
		commit: func(c commit) string {
			return fmt.Sprintf(sqlCommit, "begin", c.rows, c.id, c.from, c.to, fmt.Sprintf("repeat('x', %d)", c.bytes))
		},
		checkpoint: "checkpoint; select 'ok';",
		dump:       fmt.Sprintf(sqlDump, "string_agg"),
		checkLive: func(c *daemons.Cluster, node int) error {
			args := append([]string{bin + "/pg_amcheck", "--heapallindexed", "--parent-check"}, server(node)...)
			if out, err := c.Nets[0].Command(append(args, "postgres")...).CombinedOutput(); err != nil {
				return fmt.Errorf("pg_amcheck: %w: %s", err, out)
			}
			return nil
		},
	}
}

func startPsql(c *daemons.Cluster, args []string) (*session, error) {
	psql := c.Nets[0].Command(args...)
	in, err := psql.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer w.Close()
	psql.Stdout, psql.Stderr, psql.Env = w, w, append(os.Environ(), "PGOPTIONS=-c client_min_messages=error")
	if err := psql.Start(); err != nil {
		return nil, errors.Join(err, out.Close())
	}
	go func() { _ = psql.Wait() }()
	return &session{in, bufio.NewReader(out), func() { _, _ = psql.Process.Kill(), out.Close() }}, nil
}

func sqlite(t *testing.T, mode string, port int) *program {
	server, err := filepath.Abs("testdata/sqlite.py")
	must(t, err)
	name := "sqlite-" + mode
	return &program{
		name: name, port: port, user: "nobody", connect: dial(port),
		prepare: fmt.Sprintf("install -d -o nobody data/%s; install %q data/%[1]s/server.py", name, server),
		command: fmt.Sprintf("/usr/bin/python3 /dc/data/%s/server.py /dc/data/%[1]s/db %s %d", name, mode, port),
		check:   fmt.Sprintf(`sqlite3 data/%s/db 'pragma integrity_check' | tee /dev/stderr | grep -qx ok`, name),
		schema:  sqlSchema,
		commit: func(c commit) string {
			pad := fmt.Sprintf("hex(randomblob(%d))", c.bytes/2)
			return fmt.Sprintf(sqlCommit, "begin immediate", c.rows, c.id, c.from, c.to, pad)
		},
		checkpoint: "pragma wal_checkpoint(truncate); select 'ok';",
		dump:       fmt.Sprintf(sqlDump, "group_concat"),
	}
}

func redis(r *rand.Rand) *program {
	const port = 6379
	eval := func(script string) string { return `EVAL "` + script + `" 0` }
	return &program{
		name: "redis", port: port, user: "nobody", connect: dial(port),
		prepare: "install -d -o nobody data/redis",
		command: "redis-server --protected-mode no --dir /dc/data/redis --save '' --appendonly yes " +
			"--appendfsync always --auto-aof-rewrite-min-size 1mb --aof-use-rdb-preamble " + pick(r, "yes", "no"),
		check:  "redis-check-aof data/redis/appendonlydir/appendonly.aof.manifest",
		schema: eval("return {ok='ok'}"),
		commit: func(c commit) string {
			return eval(fmt.Sprintf("redis.call('rpush', 'commits', '%[1]d:%[2]d') "+
				"redis.call('incrby', 'total', %[2]d) "+
				"redis.call('hincrby', 'accounts', %[3]d, -%[1]d) redis.call('hincrby', 'accounts', %[4]d, %[1]d) "+
				"redis.call('set', 'pad%[3]d', string.rep('x', %[5]d)) return {ok='ok'}",
				c.id, c.rows, c.from, c.to, c.rows*c.bytes))
		},
		checkpoint: eval("redis.call('incr', 'checkpoints') return {ok='ok'}"), // it rewrites its log by itself
		dump: eval("local sum = 0 for _, b in ipairs(redis.call('hvals', 'accounts')) do sum = sum + b end " +
			"return {ok=sum .. ' ' .. (redis.call('get', 'total') or 0) .. ' ' .. " +
			"table.concat(redis.call('lrange', 'commits', 0, -1), ' ')}"),
	}
}
