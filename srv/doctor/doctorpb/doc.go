// Package doctorpb is the generated code of doctor.proto.
package doctorpb
