// Package pmi is the server's side of PMI-1, the protocol by which the ranks of MPICH and its derivatives find each
// other. A rank writes lines of key=value words to a socket, and reads one line in answer to each. The server keeps a
// map and a barrier.
//
// It does no I/O and is not safe for concurrent use. It does not spawn processes or publish names.
package pmi
