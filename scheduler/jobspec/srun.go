package jobspec

// What the task driver and the command srun agree on, in a job of sbatch.
const (
	// SrunHelper is the first argument of srun where it runs as a part of a task, and not for a user.
	SrunHelper = "--helper"
	// TaskDirVariable names a directory of the task alone, in which its steps keep their state.
	TaskDirVariable = "DC_SLURM_DIR"
	// NodesVariable lists the job's nodes in the order of its tasks, with commas between them.
	NodesVariable = "DC_SLURM_NODES"
	// ShapeVariable has Nodes, Tasks and TasksPerNode of [Sbatch], and [Spec.Cores], in ShapeFormat.
	ShapeVariable = "DC_SLURM_SHAPE"
	ShapeFormat   = "%d,%d,%d,%d"
)

// Cores returns the CPUs that Slurm's commands count on each node of the job.
func (s *Spec) Cores() int { return max(1, int(wholeCores(&s.Need))) }
