package jobspec

import (
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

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
	// ImagesVariable lists the images that a job was submitted with. The leader keeps them in the owner's store. It is
	// no key of the spec, so that a cluster with nodes of release 0.15 takes it.
	ImagesVariable = "SLURM_DC_IMAGES"
)

// Cores returns the CPUs that Slurm's commands count on each node of the job.
func (s *Spec) Cores() int { return max(1, int(wholeCores(&s.Need))) }

// StepImages reads the value of ImagesVariable. It leaves out words that are no references.
func StepImages(list string) (images []imagestore.Ref) {
	for word := range strings.FieldsSeq(list) {
		if ref, err := imagestore.Parse(word); err == nil && len(images) < dc.MaxJobImages {
			images = append(images, ref)
		}
	}
	return images
}

// FormatStepImages returns the value of ImagesVariable.
func FormatStepImages(images []imagestore.Ref) string {
	var words []string
	for _, ref := range images {
		words = append(words, ref.String())
	}
	return strings.Join(words, " ")
}

// MadeImagesDir is where dcctl leaves an empty file for each digest that it has pulled or built in a task, whose
// TaskDirVariable is taskDir.
func MadeImagesDir(taskDir string) string { return taskDir + "/.made-images" }
