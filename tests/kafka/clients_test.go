package kafka

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"missingos/tests/need"
)

// output runs a program, and returns its words.
func output(t *testing.T, input, program string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(soon(t), program, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return strings.Join(strings.Fields(string(out)), " ")
}

func statedVersionsWork(t *testing.T, c *cluster, sarama string) {
	c.pinCoordinator(t)
	brokers := strings.Join(c.brokers, ",")
	for _, version := range []string{"0.8.2.0", "0.10.0.0", "0.10.2.0", "0.11.0.0", "1.1.0", "2.4.0", "4.0.0"} {
		want := "none gzip snappy"
		if version >= "1" {
			want += " 86400000 rebalanced ready sarama-" + version + " 0 snappy consumer Empty 3"
		}
		if got := output(t, "", sarama, brokers, "version", version); got != want {
			t.Errorf("sarama as %s: got %q, want %q", version, got, want)
		}
	}
	old := strings.Fields("-q -t old -X api.version.request=false -X broker.version.fallback=0.9.0 -b " + brokers)
	for _, codec := range []string{"none", "gzip", "snappy", "lz4"} {
		output(t, codec+":"+strings.Repeat("x", 500)+"\nnull:\n", "kcat", append(old, "-PZ", "-K:", "-z", codec)...)
	}
	got := output(t, "", "kcat", append(old, "-Ce", "-f", "%k %S\n")...)
	if want := "none 500 null -1 gzip 500 null -1 snappy 500 null -1 lz4 500 null -1"; got != want {
		t.Errorf("librdkafka as 0.9.0: got %q, want %q", got, want)
	}
}

// rsyslog's default template ends each message with a newline.
func rsyslogFeedsATopic(t *testing.T, c *cluster) {
	need.Program(t, "rsyslogd")
	if found, _ := filepath.Glob("/usr/lib/*/rsyslog/omkafka.so"); len(found) == 0 {
		need.Missing(t, "rsyslog-kafka")
	}
	must(t, os.Mkdir(c.path("topics/syslog"), 0o755))
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/conf", fmt.Appendf(nil, `global(workDirectory=%q)
		module(load="imuxsock" SysSock.Use="off")
		module(load="omkafka")
		input(type="imuxsock" Socket=%q)
		action(type="omkafka" broker=%q topic="syslog")`, dir, dir+"/s", c.brokers[0]), 0o600))
	rsyslog := exec.CommandContext(t.Context(), "rsyslogd", "-n", "-f", dir+"/conf", "-i", dir+"/pid")
	must(t, rsyslog.Start())
	t.Cleanup(func() { _ = rsyslog.Wait() }) // it has been killed
	var socket net.Conn
	waitUntil(t, func() (err error) { socket, err = net.Dial("unixgram", dir+"/s"); return err })
	defer socket.Close()
	for i := range 5 {
		_, err := fmt.Fprintf(socket, "<13>app: disk %d is full", i)
		must(t, err)
	}
	waitUntil(t, func() error {
		log, err := os.ReadFile(c.path("topics/syslog/log"))
		if strings.Count(string(log), " is full\n") != 5 || strings.Contains(string(log), "\n\n") {
			return fmt.Errorf("the log is %q, %v", log, err)
		}
		return nil
	})
}
