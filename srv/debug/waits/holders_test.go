package waits

import (
	"slices"
	"testing"
)

func TestProcessesKeepTheirOrderWhenPidsWrapAround(t *testing.T) {
	got, want := oldestFirst([]int{305, 32760, 301, 32750}, 32700), []int{32750, 32760, 301, 305}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
