package dc

// MaxJobDependencies is how many live jobs of its name a singleton of sbatch can wait for.
const MaxJobDependencies = 256
