// Package recovery makes a cluster out of the nodes that have survived the loss of a majority. It is the logic of
// `dcd recover`; docs/design/recovery.md has the design.
//
// It runs on one stopped survivor, and calls the daemons of the others. [Prepare] only reads, and gives a [Plan] with a
// [Report] of what may be lost. [Plan.Apply] shuts the lost nodes out, and then forces each group that cannot elect a
// leader: its most advanced replica becomes the only voter.
//
// No plan is stored. After a crash the next run makes a new one, in which the groups that were forced count as safe.
package recovery
