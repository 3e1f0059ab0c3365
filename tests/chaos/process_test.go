package chaos

import (
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"testing"
)

var long = os.Getenv("DC_LONG") != ""

// fixedSeed is the seed of `make test`. Its first rounds have each kind of fault, two victims and a long absence.
const fixedSeed = 13

// seed and random belong to the one test of this process. Any goroutine may use random.
var (
	seed   uint64
	random *rand.Rand
)

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

// inOwnProcess runs the test again in a process of its own, beside other tests, and tells whether this is that run.
// Tests cannot share one: a child that one of them starts would flush the files that the others have open.
func inOwnProcess(t *testing.T, unshare uintptr) bool {
	const inside = "DC_CHAOS_INSIDE"
	if os.Getenv(inside) != "" {
		chooseSeed(t)
		return true
	}
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	if os.Getenv("DC_CHAOS_DIR") == "" {
		t.Parallel()
	}
	again := exec.Command(os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$")
	again.Env, again.SysProcAttr = append(os.Environ(), inside+"=1"), &syscall.SysProcAttr{Unshareflags: unshare}
	out, err := again.CombinedOutput()
	t.Logf("%s", out)
	must(t, err)
	return false
}

func chooseSeed(t *testing.T) {
	if seed = fixedSeed; long {
		seed = rand.Uint64()
	}
	if s := os.Getenv("DC_CHAOS_SEED"); s != "" {
		var err error
		seed, err = strconv.ParseUint(s, 10, 64)
		must(t, err)
	}
	t.Logf("DC_CHAOS_SEED=%d", seed)
	random = rand.New(&lockedSource{source: rand.NewPCG(seed, 2)})
}
