// Package jobspec reads job specs: a script with `#dc key=value` or `#SBATCH` directives, or YAML, into one [Spec]; and
// writes a Spec back in its canonical form.
//
// [Read] takes a spec that is being submitted. It is strict, and warns of lines that have no effect. [ParseKept] reads
// the text that the cluster keeps, and gives it the meaning that it had when it was accepted.
//
// An error names line and column, what is wrong, and for a misspelt key the one that was probably meant. The package knows nothing of nodes and
// does not look at the world: what it accepts depends on the text only.
package jobspec
