// Package cutpb has the messages and services of a backup's cut. It is generated from cut.proto.
package cutpb
