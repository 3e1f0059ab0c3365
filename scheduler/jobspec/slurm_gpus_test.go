package jobspec

import (
	"fmt"
	"testing"
)

func TestROCmCountsAmongTheGPUsThatItHasLeft(t *testing.T) {
	for rocm, want := range map[bool]string{
		false: "map[CUDA_VISIBLE_DEVICES:2,3 GPU_DEVICE_ORDINAL:2,3 ROCR_VISIBLE_DEVICES:2,3]",
		true:  "map[CUDA_VISIBLE_DEVICES:0,1 GPU_DEVICE_ORDINAL:0,1 ROCR_VISIBLE_DEVICES:2,3]",
	} {
		if got := fmt.Sprint(gpuVariables([]string{"2", "3"}, rocm)); got != want {
			t.Errorf("with ROCm %v: got %s, want %s", rocm, got, want)
		}
	}
}
