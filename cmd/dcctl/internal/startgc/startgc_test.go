package startgc

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"
)

func percent() uint64 {
	samples := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}

func TestTheSettingEndsWithTheFirstCollection(t *testing.T) {
	if os.Getenv("GOGC") != "" {
		t.Skip("GOGC is set")
	}
	runtime.GC()
	for end := time.Now().Add(time.Minute); percent() != 100; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the collector still has %d%%", percent())
		}
	}
}

func TestACommandKeepsItsOwnSetting(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(30))
	if restore(100); percent() != 30 {
		t.Errorf("the collector has %d%%", percent())
	}
}
