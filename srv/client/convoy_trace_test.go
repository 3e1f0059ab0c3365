package client

import (
	"testing"

	"missingos/srv/dc/span"
)

func TestABatchIsTracedIfAnyOfItsCallersIs(t *testing.T) {
	var c convoys[int, int]
	var v *convoy[int, int]
	spans := span.NewRecorder()
	for _, caller := range []*span.Recorder{nil, nil, spans, nil} { // the first goes alone
		v, _ = c.board(t.Context(), convoyKey{}, 1, 1, caller)
	}
	if v.trace.Recorder != spans {
		t.Error("the batch is not recorded")
	}
}
