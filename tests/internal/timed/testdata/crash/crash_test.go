package crash

import "testing"

func TestCrashes(t *testing.T) {
	go panic("in another goroutine")
	select {}
}
