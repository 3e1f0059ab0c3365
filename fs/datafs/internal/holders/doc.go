// Package holders keeps rollbacks and removals away from the exclusive volumes and disks that tasks hold. It asks the
// leader of jobs each time, and keeps no state.
package holders
