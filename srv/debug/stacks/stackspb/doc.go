// Package stackspb is the generated code of stacks.proto.
package stackspb
