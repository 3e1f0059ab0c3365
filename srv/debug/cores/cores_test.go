package cores

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"missingos/srv/tree"
)

func TestAllowance(t *testing.T) {
	for _, c := range []struct{ free, used, want uint64 }{
		{900, 0, 100}, {900, 70, 30}, {900, 200, 0}, {110, 0, 30}, {80, 30, 0}, {10, 0, 0}, {10, 40, 0},
	} {
		if got := allowance(tree.Disk{Total: 1000, Reserve: 50, Free: c.free}, c.used); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func FuzzNamesStayWithTheirTask(f *testing.F) {
	for _, name := range []string{"0", "3.4711", "3.error", "3.temp", "0./../../brief", "01", "4294967296", ""} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		task, err := taskOf(name)
		own := strings.HasPrefix(name+".", fmt.Sprint(task, ".")) && filepath.Base(name) == name
		if err == nil && (!own || strings.HasSuffix(name, tempSuffix)) {
			t.Errorf("%q is accepted for task %d", name, task)
		}
	})
}
