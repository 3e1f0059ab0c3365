package chaos

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"

	"missingos/tests/internal/evidence"
	"missingos/tests/internal/localcluster"
)

var long = os.Getenv("DC_LONG") != ""

// fixedSeed is the default seed. Its first rounds have each kind of fault, two victims and a long absence.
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

// inSeededProcess is [localcluster.InOwnProcess], and chooses that process's seed.
func inSeededProcess(t *testing.T, unshare uintptr) bool {
	inside := localcluster.InOwnProcess(t, dirVariable, unshare)
	if inside {
		chooseSeed(t)
	}
	return inside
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
	evidence.Seed(t, fmt.Sprint("DC_CHAOS_SEED=", seed))
	random = rand.New(&lockedSource{source: rand.NewPCG(seed, 2)})
}
