// Package cores is /dc/debug/JOB/cores. A core stays on the node of its task, in the attempt's directory, and other
// nodes read it from there. It is not replicated.
//
// The files of a task are named TASK for its main process and TASK.PID for the others. TASK.partial exists while they
// are being written, and TASK.error has the reason if that has failed.
package cores
