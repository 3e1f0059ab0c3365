package jobspec

import (
	"io/fs"
	"strconv"
	"strings"
)

// GPUsVariable lists the GPUs of a task of sbatch as CUDA_VISIBLE_DEVICES does at its start, for srun to divide.
const GPUsVariable = "DC_SLURM_GPUS"

// GPUVariables returns the variables that confine a process to some GPUs, as Slurm sets them. stat looks at the
// files of its machine.
func GPUVariables(visible []string, stat func(string) (fs.FileInfo, error)) map[string]string {
	_, amd := stat("/dev/kfd")
	_, nvidia := stat("/dev/nvidiactl")
	return gpuVariables(visible, amd == nil && nvidia != nil)
}

// ROCm applies ROCR_VISIBLE_DEVICES first, and the other two count among the GPUs that it has left.
func gpuVariables(visible []string, rocm bool) map[string]string {
	list := strings.Join(visible, ",")
	others := list
	if rocm {
		positions := make([]string, len(visible))
		for i := range positions {
			positions[i] = strconv.Itoa(i)
		}
		others = strings.Join(positions, ",")
	}
	return map[string]string{"ROCR_VISIBLE_DEVICES": list, "CUDA_VISIBLE_DEVICES": others, "GPU_DEVICE_ORDINAL": others}
}
