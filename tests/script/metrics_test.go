package script

import (
	"fmt"
	"os"
	"testing"
	"time"
)

// A user without privileges runs a service that is scraped and one that keeps failing.
const startMeasured = `set -e
cat > jobs/new <<'END'
name: NAME
type: service
cpu: 0.1
ports: {other: 0, http: 0}
metrics: http
health: {tcp: http, interval: 1s}
command: [sh, -c, 'printf "# HELP sold_total Sold.\n# TYPE sold_total counter\nsold_total{job=\"x\"} 42\n" > metrics;
  exec python3 -m http.server -b $DC_ADDRESS $PORT_HTTP']
END
printf 'name: NAME-loop\ntype: service\ncpu: 0.1\nrestart: {delay: 50ms}\ncommand: [sh, -c, exit 3]\n' > jobs/new`

// measured starts those services, and returns a function that runs a script as another user. In the script, `soon`
// repeats a command until it succeeds.
func measured(t *testing.T) (c *cluster, as func(script string)) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("runs real daemons, and only root can act as other users")
	}
	t.Parallel()
	c = up(t, 30*time.Second)
	tree := userTree{mount: c.Mount(2), name: fmt.Sprintf("measured-%d-%d", os.Getpid(), serial.Add(1))}
	run := func(uid uint32, script string) {
		t.Helper()
		const prelude = `PATH=%s:$PATH; export DC_MOUNT=$PWD
soon() { until eval "$1"; do [ $SECONDS -lt 120 ] || { echo "never: $1"; exit 1; }; sleep 0.2; done; }
`
		if out, err := tree.shell(uid, fmt.Sprintf(prelude, c.Bin)+script); err != nil {
			values, _ := tree.shell(0, "cat metrics/alerts metrics/jobs/NAME jobs/NAME/ps")
			t.Fatalf("%v\n%s\n%s\n%s", err, script, out, values)
		}
	}
	run(ownerUID, startMeasured)
	return c, func(script string) { t.Helper(); run(otherUID, "set -e\n"+script) }
}

func TestMetricsOfJobsAsAnotherUser(t *testing.T) {
	_, as := measured(t)
	as(`soon 'grep -q "^warning restart-loop NAME-loop: task 0 " metrics/alerts'
test -s metrics/alerts
status=0; out=$(dcctl alerts --json) || status=$?
[ $status = 3 ]
grep -q '"name":"restart-loop","subject":"NAME-loop"' <<< "$out"`)
	as(`export labels='exported_job="x",instance="NAME/0",job="NAME",node="n.",task="0"'
soon 'grep -q "^sold_total{$labels} 42$" metrics/jobs/NAME'
grep -q '^dc_job_memory_bytes{job="NAME",node="n."} [1-9]' metrics/jobs/NAME
grep -q '^dc_job_desired_tasks{job="NAME"} 1$' metrics/jobs/NAME
ls metrics/jobs | grep -qx NAME`)
	as(`soon 'dcctl metrics "sum(sold_total{job=\"NAME\"} * on (job, task) up)" | grep -q "^{} 42 "'
dcctl metrics --since 1m --step 1s --json 'dc_task_processes{job="NAME"}' | grep -q '"task":"0"},"value":"[1-9]'`)
	as(`soon 'grep -q "\"job\": \"NAME\"" svc/.dc/prometheus.json'
grep -qF "\"$(cut -d' ' -f1 svc/NAME:http)\"" svc/.dc/prometheus.json
if grep NAME-loop svc/.dc/prometheus.json; then exit 1; fi`)
}
