// Package slurm implements Slurm's commands over the files of /dc/jobs. sbatch and srun translate their options to an
// ordinary spec, and the others read and control the jobs. The package keeps no state of its own.
//
// An option, field or verb that is not known is refused by name. See docs/man/dc-slurm.md and docs/design/slurm.md.
package slurm
