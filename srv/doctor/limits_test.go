package doctor

import (
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"missingos/srv/doctor/doctorpb"
)

func TestALimitIsAFaultOnlyWhenItsUseComesNear(t *testing.T) {
	lines := func(n int) string { return strings.Repeat("line\n", n) }
	for _, c := range []struct{ path, text, want string }{
		{"self/maps", lines(300), ""},
		{"self/maps", lines(50_000), "warning limits [n1 n2] vm.max_map_count is 65530, and at least 75%"},
		{"self/maps", lines(65_000), "problem limits [n1 n2] vm.max_map_count is 65530, and at least 95%"},
		{"self/fd/1", "", "problem limits [n1 n2] LimitNOFILE is 2, and at least 95%"},
		{"sys/fs/file-max", "1000\n", "warning limits [n1 n2] fs.file-max is 1000, and at least 75%"},
		{"sys/kernel/pid_max", "500\n", "warning limits [n1 n2] kernel.pid_max is 500, and at least 75%"},
		{"sys/kernel/threads-max", "32768\n", ""},
		{"net/arp", lines(2000), ""}, // its limit is not shown
	} {
		proc := fstest.MapFS{
			"sys/vm/max_map_count": {Data: []byte("65530\n")}, "sys/fs/file-nr": {Data: []byte("800\t0\t1000\n")},
			"loadavg": {Data: []byte("0.10 0.20 0.30 2/400 77\n")}, "self/fd/0": {}, c.path: {Data: []byte(c.text)},
		}
		nodes := healthy(3)
		nodes[0].Limits, nodes[1].Limits = readLimits(proc, 2), readLimits(proc, 2)
		if got := strings.TrimSuffix(faults(t, JudgeMachines(nodes)...), " of that is in use"); got != c.want {
			t.Errorf("%s: got %q, want %q", c.path, got, c.want)
		}
	}
}

func TestTheLimitsOfThisMachineAreMeasured(t *testing.T) {
	limits := Machine(t.TempDir()).Limits
	for _, name := range []string{"vm.max_map_count", openFilesLimit} {
		if !slices.ContainsFunc(limits, func(l *doctorpb.Limit) bool { return l.Name == name && l.Used < l.Max }) {
			t.Errorf("%v lacks %s", limits, name)
		}
	}
}
