package admit

import "testing"

func TestOnlyAFurtherClusterWaitsForTheLoadToFall(t *testing.T) {
	locks := t.TempDir()
	start := func(t *testing.T, want int) {
		looks := 0
		wait(t, locks, func() bool {
			looks++
			return looks < 3
		})
		if looks != want {
			t.Errorf("it has looked at the load %d times, want %d", looks, want)
		}
	}
	t.Run("first", func(t *testing.T) {
		start(t, 0)
		t.Run("second", func(t *testing.T) { start(t, 3) })
		t.Run("third", func(t *testing.T) { start(t, 3) })
	})
	t.Run("after all have ended", func(t *testing.T) { start(t, 0) })
}
