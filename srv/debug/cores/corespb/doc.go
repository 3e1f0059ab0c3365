// Package corespb is the generated code of cores.proto.
package corespb
