package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
)

// postgresScript runs a server in the working directory. It is completed with the programs' directory and the size of
// the buffers. The first files are synced by the benchmark, not one by one.
const postgresScript = `PATH=%s:$PATH; ` +
	`[ -d data ] || initdb --no-sync --data-checksums --auth=trust data >/dev/null && ` +
	`exec postgres -D data -h 127.0.0.1 -p $PORT_SQL -k "" -c shared_buffers=%s -c log_min_messages=fatal`

// postgresService is completed with the job's name, its constraint, the volume's name and kind, and postgresScript.
const postgresService = `name: %s
type: service
memory: 4G
stop-signal: INT
constraints: [%s]
ports: {sql: 0}
volumes:
  /var/lib/db: {source: /dc/data/%s/main, %s}
script: |
  #!/bin/sh -e
  cd /var/lib/db
  %s
`

var tpsLine = regexp.MustCompile(`tps = ([0-9.]+)`)

// pgbenchLoad runs pgbench over TCP. In /dc/data the server is a service with an exclusive volume.
type pgbenchLoad struct {
	clients    int
	buffers    string
	selectOnly bool
}

func (l pgbenchLoad) start(ctx context.Context, b *bench, at site) (db database, err error) {
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(installed) == 0 {
		return db, errors.New("PostgreSQL is not installed in /usr/lib/postgresql")
	}
	bin, serve := installed[len(installed)-1], servePostgres
	if at.node != "" {
		serve = b.submitPostgres
	}
	var port string
	if port, db.stop, err = serve(ctx, at, fmt.Sprintf(postgresScript, bin, l.buffers)); err != nil {
		return db, err
	}
	run := func(program string, args ...string) ([]byte, error) {
		cmd := exec.CommandContext(ctx, bin+"/"+program, args...)
		cmd.Env = append(os.Environ(), "PGHOST=127.0.0.1", "PGPORT="+port, "PGUSER=postgres", "PGDATABASE=postgres")
		out, err := cmd.CombinedOutput()
		if err != nil {
			return nil, fmt.Errorf("%s: %w: %s", program, err, out)
		}
		return out, nil
	}
	if err := untilReady(ctx, func() error { _, err := run("pg_isready"); return err }); err != nil {
		return db, err
	}
	if _, err := run("pgbench", "-i", "-q", "-s", strconv.Itoa(b.scale)); err != nil {
		return db, err
	}
	args := []string{"-n", "-c", strconv.Itoa(l.clients), "-T", fmt.Sprintf("%.0f", max(1, b.time.Seconds()))}
	if l.selectOnly {
		args = append(args, "-S")
	}
	db.round = func() (float64, error) {
		out, err := run("pgbench", args...)
		tps := tpsLine.FindSubmatch(out)
		if tps == nil {
			return 0, errors.Join(err, fmt.Errorf("pgbench printed no rate: %s", out))
		}
		return strconv.ParseFloat(string(tps[1]), 64)
	}
	_, err = run("psql", "-X", "-c", "checkpoint")
	return db, err
}

func asPostgres(script string) *exec.Cmd {
	cmd := exec.Command("setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "sh", "-c", script)
	cmd.Stderr = os.Stderr
	return cmd
}

// servePostgres runs the script as a plain process.
func servePostgres(_ context.Context, at site, script string) (port string, stop func() error, err error) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", nil, err
	}
	port = strconv.Itoa(free.Addr().(*net.TCPAddr).Port)
	cmd := asPostgres(script)
	cmd.Dir, cmd.Env = at.dir, append(os.Environ(), "PORT_SQL="+port)
	if err := errors.Join(free.Close(), os.Chmod(at.dir, 0o777)); err != nil {
		return "", nil, err
	}
	if err := cmd.Start(); err != nil {
		return "", nil, err
	}
	return port, func() error { return errors.Join(cmd.Process.Signal(syscall.SIGINT), cmd.Wait()) }, nil
}

// submitPostgres runs the script as a service on the site's node.
func (b *bench) submitPostgres(ctx context.Context, at site, script string) (port string, stop func() error, _ error) {
	mount, name := b.stores[0].(*missing).cluster.Mount(1), filepath.Base(at.dir)
	constraint, kind := "node == "+at.node, "exclusive: true"
	switch at.node {
	case workerName:
		constraint = "role == worker"
	case notFirstNode:
		constraint = "node != n1"
	}
	if at.disk {
		kind = diskOption
	}
	submit := asPostgres("cat > " + mount + "/jobs/new") // a worker runs jobs only as their owner
	submit.Stdin = strings.NewReader(fmt.Sprintf(postgresService, name, constraint, name, kind, script))
	if err := errors.Join(os.Chmod(at.dir, 0o777), submit.Run()); err != nil {
		return "", nil, err
	}
	job := mount + "/jobs/" + name
	stop = func() error {
		if err := os.WriteFile(job+"/ctl", []byte("stop\n"), 0); err != nil {
			return err
		}
		_, err := os.ReadFile(job + "/wait")
		return err
	}
	err := untilReady(ctx, func() error {
		endpoints, _ := os.ReadFile(mount + "/svc/" + name)
		if fields := strings.Fields(string(endpoints)); len(fields) > 0 {
			var err error
			_, port, err = net.SplitHostPort(fields[0])
			return err
		}
		why, _ := os.ReadFile(job + "/why")
		return fmt.Errorf("the service has no address: %s", why)
	})
	return port, stop, err
}
