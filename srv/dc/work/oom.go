package work

// RanOutOfMemory is in the reason of a task of which the kernel has killed a process for lack of memory. Until the
// upgrade to 0.13 is finalized, nothing else in a task's record says so.
const RanOutOfMemory = "ran out of memory"
