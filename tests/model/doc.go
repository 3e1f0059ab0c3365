// Package model tests the features together, through the mounts of real daemons, while faults happen.
//
// A seed chooses the features, the operations and the faults (plan_test.go). It does not fix how they interleave, so a
// replay may need -count. The test's process causes the faults (model_test.go), and a second process runs the clients
// (clients_test.go). Each workload has a file with its clients, its model and its checks. To add a feature, name it in
// plan_test.go and let a workload use it.
//
// A call may fail at any time with an error that a fault explains, and its outcome is then unknown. Any other error,
// and any wrong answer, fails the test. So does a client that makes no progress after a fault. A failure prints the
// seed, the faults and the history of the workload, and keeps the whole history and the daemons' logs.
//
//	DC_MODEL_SEED=N  runs one seed
//	DC_SOAK=30m      runs new seeds for so long (make soak FOR=30m)
package model
