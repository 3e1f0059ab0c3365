// Package debugpb is the generated code of freeze.proto.
package debugpb
