package caller

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestTheFieldsOfStatAreCountedFromTheEndOfTheName(t *testing.T) {
	stat := func(state string, flags, start, exitCode int) string {
		return fmt.Sprintf("1 (a) R (b) %s%s %d%s %d%s %d\n", state,
			strings.Repeat(" 0", 5), flags, strings.Repeat(" 0", 12), start, strings.Repeat(" 0", 29), exitCode)
	}
	fakeProc(t, map[string]string{
		"1/stat": stat("D", 0x40c, 250, 9),
		"2/stat": stat("S", 0x400, 0, 9), "2/status": "Name:\ta\nVmSize:\t4 kB\n",
	})
	started, _ := Started(1)
	check(t, "start", started, 2500*time.Millisecond)
	check(t, "running, exiting, killed", [3]Answer{Running(1), Exiting(1), Killed(1)}, [3]Answer{Yes, Yes, Yes})
	check(t, "of a sleeping thread", [3]Answer{Running(2), Exiting(2), Killed(2)}, [3]Answer{No, No, No})
}

func TestTheFirstThreadThatCanStopSpeaksForAll(t *testing.T) {
	for state, want := range map[string]Answer{"T (stopped)": Yes, "S (sleeping)": No, "R (running)": Unknown} {
		fakeProc(t, map[string]string{
			"1/task/1/wchan": "0", "1/status": "Name:\ta\nState:\tD (disk sleep)\n",
			"1/task/2/wchan": "0", "2/status": "Name:\ta\nState:\t" + state + "\n",
		})
		check(t, state, Stopping(1), want)
	}
}

func FuzzEndedBySignal(f *testing.F) {
	f.Add(") 9 (\n", uint8(0), uint8(9))
	f.Add("sh", uint8(143), uint8(0))
	f.Add("sh", uint8(1), uint8(0))
	f.Fuzz(func(t *testing.T, name string, exit, signal uint8) {
		endedBySignal(name)
		code, want := int(exit)<<8, exit > 128 && exit <= 128+64
		if signal %= 65; signal != 0 {
			code, want = int(signal), true
		}
		stat := fmt.Sprintf("1 (%s) Z%s %d\n", name, strings.Repeat(" 0", 52-4), code)
		if got := endedBySignal(stat); got != want {
			t.Errorf("%q gives %v", stat, got)
		}
	})
}
