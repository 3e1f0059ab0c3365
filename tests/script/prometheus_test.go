package script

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

const prometheusConfig = `global: {scrape_interval: 2s}
scrape_configs:
  - job_name: dcd
    honor_labels: true
    static_configs: [{targets: ['%[1]s']}]
  - job_name: by-file
    file_sd_configs: [{files: ['%[2]s/svc/.dc/prometheus.json'], refresh_interval: 1s}]
    relabel_configs: [{target_label: found, replacement: file}]
  - job_name: by-http
    http_sd_configs: [{url: 'http://%[3]s/api/v1/discovery', refresh_interval: 1s}]
    relabel_configs: [{target_label: found, replacement: http}]
`

func TestPromtoolAndPrometheus(t *testing.T) {
	need.Program(t, "prometheus", "promtool")
	c, as := measured(t)
	var web []string
	for n := 1; n <= nodes; n++ {
		address, err := os.ReadFile(filepath.Join(c.Dir, fmt.Sprint("n", n), "dcd.web"))
		if err != nil {
			t.Fatal(err)
		}
		web = append(web, strings.TrimSpace(string(address)))
	}
	prometheus := startPrometheus(t, fmt.Sprintf(prometheusConfig, strings.Join(web, "', '"), c.Mount(1), web[0]))
	urls := fmt.Sprintf("DC=http://%s PROMETHEUS=http://%s WEB='%s'\n", web[2], prometheus, strings.Join(web, " "))

	as(urls + `set -o pipefail
soon 'grep -q ^sold_total metrics/jobs/NAME'
for file in metrics/cluster metrics/nodes/* metrics/jobs/NAME; do promtool check metrics < $file; done
for address in $WEB; do
  python3 -c 'import sys, http.client as h; c = h.HTTPConnection(sys.argv[1]); c.request("GET", "/metrics")
text = c.getresponse().read().decode(); assert "\ndc_alerts{" in text; print(text, end="")' $address |
    promtool check metrics
done`)
	as(urls + `soon 'promtool query instant $DC "sold_total{job=\"NAME\"}" | grep -q "=> 42 @"'
promtool query range --start=$(($(date +%s) - 60)) --end=$(($(date +%s) + 1)) --step=1s $DC 'count(dc_node_cpus)' |
  grep -q '^3 @'
promtool query series --match='up{job="NAME"}' $DC | grep -q 'task="0"'
promtool query labels $DC job | grep -qx NAME
promtool query instant $DC 'sum(' 2>&1 | grep -q 'bad_data.*1:5: parse error'`)
	as(urls + `ask() { promtool query instant $PROMETHEUS "$1" 2> /dev/null; }
soon 'ask "sum(up{job=\"dcd\"})" | grep -q "=> 3 @"'
soon 'ask "dc_alert{subject=\"NAME-loop\"} == 1" | grep -q restart-loop'
soon 'ask "dc_job_running_tasks{job=\"NAME\"}" | grep -q "=> 1 @"'
for found in file http; do soon 'ask "sold_total{job=\"NAME\",task=\"0\",found=\"$found\"}" | grep -q "=> 42 @"'; done`)
}

// startPrometheus runs a server until the test ends, and returns its address.
func startPrometheus(t *testing.T, config string) string {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := free.Addr().String()
	_ = free.Close()
	cmd := exec.Command("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data",
		"--web.listen-address="+address)
	var log strings.Builder
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = dir, &log, newSession()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		if _ = cmd.Wait(); t.Failed() {
			t.Log(log.String())
		}
	})
	return address
}
