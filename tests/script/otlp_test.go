package script

import (
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	tracepb "go.opentelemetry.io/proto/slim/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"missingos/tests/internal/binaries"
)

// A collector remembers which spans were exported to it, as "TRACE NAME".
type collector struct{ spans sync.Map }

func (c *collector) has(trace, name string) bool {
	_, ok := c.spans.Load(trace + " " + name)
	return ok
}

func (c *collector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	var data tracepb.TracesData
	if err := proto.Unmarshal(body, &data); err != nil || r.URL.Path != "/v1/traces" {
		w.WriteHeader(http.StatusBadRequest)
	}
	for _, resource := range data.ResourceSpans {
		for _, scope := range resource.ScopeSpans {
			for _, s := range scope.Spans {
				c.spans.Store(hex.EncodeToString(s.TraceId)+" "+s.Name, true)
			}
		}
	}
}

// A task that uses OpenTelemetry's SDK sends its spans to one node. They join its operations on /dc in one trace, which
// another node shows and the collector of --otlp gets.
func TestSpansOfTheOpenTelemetrySDKJoinTheirTask(t *testing.T) {
	if testing.Short() {
		t.Skip("builds the SDK")
	}
	t.Parallel()
	program := filepath.Join(t.TempDir(), "otelsdk")
	if out, err := exec.Command("go", "-C", "../otelsdk", "build", "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	exported := &collector{}
	server := httptest.NewServer(exported)
	t.Cleanup(server.Close)
	c := newCluster(t, binaries.Real, 0)
	c.Env = []string{"DCD_OTLP=" + server.URL}
	c.start(t)
	web, err := os.ReadFile(filepath.Join(c.Dir, "n2", "dcd.web"))
	if err != nil {
		t.Fatal(err)
	}
	spec := fmt.Sprintf("#!/bin/sh\n#dc name=shop\n$DC_ROOT/data/otelsdk http://%s/v1/traces $DC_ROOT/kv/orders/1",
		strings.TrimSpace(string(web)))
	submit := exec.Command("bash", "-ec", `cd "$1"; cp "$2" data/; mkdir kv/orders; echo "$3" > jobs/new
		timeout 120 cat jobs/shop/wait; cat jobs/shop/log`, "-", c.Mount(1), program, spec)
	if out, err := submit.CombinedOutput(); err != nil || !strings.HasPrefix(string(out), "succeeded") {
		t.Fatalf("%v\n%s", err, out)
	}

	tree, err := os.ReadFile(filepath.Join(c.Mount(3), "trace/job/shop/0"))
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		`task .* shop/0, attempt 1`,
		`  checkout +n2 .* service.name=shop`,
		`    charge +n2 .* service.name=shop cents=1250  failed: card declined`,
		`  mount .* write /dc/kv/orders/1, 6 bytes`,
	} {
		if !regexp.MustCompile("(?m)^" + line).Match(tree) {
			t.Fatalf("no line %q in\n%s", line, tree)
		}
	}
	id := regexp.MustCompile(`# trace (\w+)`).FindSubmatch(tree)[1]
	deadline := time.Now().Add(time.Minute)
	for _, name := range []string{"task", "checkout", "charge", "write", "client", "leader", "log sync", "apply"} {
		for !exported.has(string(id), name) {
			if time.Sleep(50 * time.Millisecond); time.Now().After(deadline) {
				t.Fatalf("the collector got no span %q of the task's trace", name)
			}
		}
	}
}
