package age

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// heapSampleBytes is how much a daemon allocates between two samples of its heap profile, on average.
const heapSampleBytes = 32 << 10

// readDaemon reads the gauges that a daemon serves, and saves its profiles for the case of a failure.
func (c *cluster) readDaemon(g gauges, node int) {
	log, err := os.ReadFile(c.nodeDir(node) + "/dcd.log")
	must(c.t, err)
	starts := regexp.MustCompile(`msg=metrics .*address=(\S+)`).FindAllSubmatch(log, -1)
	if len(starts) != 1 {
		c.t.Fatalf("the daemon of n%d has started %d times", node, len(starts))
	}
	get := func(saveAs, path string) string {
		client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}
		response, err := client.Get(fmt.Sprintf("http://%s/%s", starts[0][1], path))
		must(c.t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		must(c.t, err)
		must(c.t, os.WriteFile(fmt.Sprintf("%s/n%d.%s", c.root, node, saveAs), body, 0o644))
		return string(body)
	}
	get("goroutines", "debug/pprof/goroutine?debug=1")
	get("heap", "debug/pprof/heap?gc=1") // pools keep their content through one collection
	for pkg, bytes := range heapByPackage(get("heap.txt", "debug/pprof/heap?gc=1&debug=1")) {
		g.addOfNode("heap "+pkg, bytes)
		g.addOfNode("heap", bytes)
	}
	for line := range strings.Lines(get("metrics", "metrics")) {
		if line[0] == '#' {
			continue
		}
		value, _ := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
		switch name, labels, _ := strings.Cut(line[:strings.LastIndexByte(line, ' ')], "{"); name {
		case "go_goroutines":
			g.addOfNode("goroutines", value)
		case "dc_replica_log_entries":
			g.addOfNode("log-entries "+strings.Split(labels, `"`)[1], value)
		}
	}
	served := c.sh(node, fmt.Sprint("cat metrics/nodes/n", node))
	for line := range strings.Lines(served) {
		if value, ok := strings.CutPrefix(line, "dc_metrics_series"); ok {
			recorded, err := strconv.ParseFloat(strings.Fields(value[strings.IndexByte(value, ' '):])[0], 64)
			must(c.t, err)
			g.addOfNode("series recorded", recorded)
		}
		if line[0] != '#' {
			g.addOfNode("series served", 1)
		}
	}
}

// heapByPackage reads a heap profile in its text form. It gives the live bytes to the innermost package of ours that
// has allocated them, or else to the library that has started the goroutine.
func heapByPackage(profile string) map[string]float64 {
	live := map[string]float64{}
	_, records, _ := strings.Cut(profile, "\n")
	for record := range strings.SplitSeq(records, "\n\n") {
		var objects, bytes float64
		if _, err := fmt.Sscanf(record, "%f: %f", &objects, &bytes); err != nil || objects == 0 {
			continue
		}
		var ours, outermost string
		for line := range strings.Lines(record) {
			frame := strings.Fields(line)
			if len(frame) < 3 || frame[0] != "#" {
				continue
			}
			outermost = packageOf(frame[2])
			if pkg, ok := strings.CutPrefix(outermost, "missingos/"); ok && ours == "" {
				ours = pkg
			}
		}
		// The chance that an object is sampled grows with its size; see scaleHeapSample in runtime/pprof.
		live[cmp.Or(ours, outermost, "runtime")] += bytes / (1 - math.Exp(-bytes/objects/heapSampleBytes))
	}
	return live
}

func packageOf(function string) string {
	function, _, _ = strings.Cut(function, "[") // type arguments
	slash := strings.LastIndexByte(function, '/') + 1
	name, _, _ := strings.Cut(function[slash:], ".")
	return function[:slash] + name
}

func TestTheHeapIsGivenToTheInnermostPackageOfOurs(t *testing.T) {
	live := heapByPackage(`heap profile: 3: 4 [5: 6] @ heap/65536
2: 8388608 [2: 8388608] @ 0x1 0x2 0x3
#	0x1	bytes.Clone+0x1	bytes/bytes.go:1
#	0x2	missingos/srv/topic/queue.New[go.shape.*missingos/srv/dc.Error]+0x1	queue.go:1
#	0x3	missingos/srv/topic.(*term).withDealer+0x1	dealer.go:1

1: 32 [9: 288] @ 0x1
#	0x1	github.com/hashicorp/raft.(*Raft).run+0x1	raft.go:1

0: 0 [1: 64] @ 0x1
#	0x1	missingos/fs.Mount+0x1	fs.go:1

# runtime.MemStats
`)
	sampled := live["github.com/hashicorp/raft"]
	if len(live) != 2 || live["srv/topic/queue"] != 8<<20 || math.Abs(sampled-heapSampleBytes) > 32 {
		t.Errorf("got %v", live)
	}
}
