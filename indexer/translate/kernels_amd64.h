// Included by kernels_amd64.s for each instruction set, with PROBE, LOOK, ENTER, TAKE,
// MASK, SCAN and PUT defined.
//
// The keys must have been located: hashed, and their home buckets prefetched. ENTER and TAKE avoid
// unpredictable branches, such as on whether a bucket is full. A key that its home bucket does not
// resolve is put on a list, and is searched for after all other keys. A key that meets another key's
// entry with the same tag, or may do so, is deferred to the Go caller.
//
// R8 keys, R9 blocks (16 bytes each: home, tag, found, id), R11 table.

#ifndef HOME

// Loads the arguments. SI, DI and R12 start at 0.
#define BEGIN \
	MOVQ keys+0(FP), R8; \
	MOVQ blocks+8(FP), R9; \
	MOVQ table+24(FP), R11; \
	MOVQ rest+48(FP), R13; \
	MASK(tagMask+40(FP)); \
	XORQ DI, DI; \
	XORQ SI, SI; \
	XORQ R12, R12

// Starts a pass over all probes: DX is the first, and R15 the last.
#define FIRST \
	MOVQ n+16(FP), R15; \
	SHLQ $4, R15; \
	LEAQ -16(R9)(R15*1), R15; \
	MOVQ R9, DX

// Advances DX, and continues the pass at label.
#define NEXT(label) \
	ADDQ $16, DX; \
	CMPQ DX, R15; \
	JLS  label

// Sets BX to the home bucket of probe DX.
#define BUCKET \
	MOVL 0(DX), BX; \
	SHLQ $6, BX; \
	ADDQ R11, BX

// Sets DX to the probe of key i, and BX to its home bucket.
#define HOME(i) \
	MOVQ i, DX; \
	SHLQ $4, DX; \
	ADDQ R9, DX; \
	BUCKET

// Prefetches the home bucket of the 16th probe after DX, or of the last. locate has already prefetched
// it, but some CPUs drop prefetches that are issued faster than memory responds. It clobbers BX.
#define AHEAD \
	LEAQ 256(DX), BX; \
	CMPQ BX, R15; \
	CMOVQHI R15, BX; \
	MOVL (BX), BX; \
	SHLQ $6, BX; \
	PREFETCHT0 (R11)(BX*1)

// Sets R10 to the index of the spill filter bit for the tag of probe DX.
#define FILTER \
	MOVL 4(DX), R10; \
	SHRL $16, R10; \
	LEAL (R10)(R10*2), R10; \
	SHRL $13, R10; \
	ADDL $8, R10

// Sets AX to the address of block AX's key minus 8. A unit is five words, so that is word 5*AX/4 of
// its chunk. It clobbers R10.
#define UNIT \
	MOVL AX, R10; \
	SHRL $8, R10; \
	SHLL $3, R10; \
	ADDQ chunks+56(FP), R10; \
	MOVBLZX AX, AX; \
	LEAL (AX)(AX*4), AX; \
	ANDL $-4, AX; \
	ADDL AX, AX; \
	ADDQ (R10), AX

// Sets CX to the first free entry of bucket BX, given the mask of its used ones. If it has none, CX
// is the spare word of ENTER's frame. It clobbers AX.
#define FREE(used) \
	MOVL used, CX; \
	NOTL CX; \
	ANDL $0x7fff, CX; \
	TZCNTL CX, CX; \
	LEAQ (BX)(CX*4), CX; \
	LEAQ spare-16(SP), AX; \
	CMOVQCS AX, CX

// Sets BX to the first entry in the mask found of probe DX, or to that mask if it is 0. It clobbers AX and CX.
#define CANDIDATE \
	BUCKET; \
	TZCNTL 8(DX), CX; \
	LEAQ (BX)(CX*4), BX; \
	LEAQ 8(DX), AX; \
	CMOVQCS AX, BX

#endif

// func probe(keys *uint64, out *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (open int)
//
// R12 counts the keys that may be mapped.
TEXT PROBE, NOSPLIT, $0-72
	BEGIN
	FIRST

body:
	AHEAD
	BUCKET
	SCAN(0)
	XORL $0xffff, CX
	SHLL $16, CX
	ANDL $0x7fff, AX
	ORL  AX, CX
	MOVL CX, 8(DX)
	MOVL $0, 12(DX)
	TESTL AX, AX
	JZ   none
	INCQ R12
	TZCNTL AX, AX
	MOVL (BX)(AX*4), BX
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL BX, AX
	MOVL AX, 12(DX)
	UNIT
	PREFETCHT0 8(AX)
	NEXT(body)
	JMP  out

none:
	// The key may be in the next bucket, unless the spill filter excludes its tag.
	FILTER
	SHRXL R10, 60(BX), R10
	TESTL $1, R10
	JNZ  past
	ORL  $0x80000000, CX
	MOVL CX, 8(DX)
	NEXT(body)
	JMP  out

past:
	INCQ R12
	PREFETCHT0 64(BX)
	NEXT(body)

out:
	VZEROUPPER
	MOVQ R12, left+64(FP)
	RET

// func scan(bucket *[bucketWords]uint32, tag, tagMask uint32) uint32
TEXT LOOK, NOSPLIT, $0-20
	MOVQ bucket+0(FP), BX
	MASK(tagMask+12(FP))
	LEAQ tag+8(FP), DX
	SUBQ $4, DX
	SCAN(0)
	VZEROUPPER
	XORL $0xffff, CX
	SHLL $16, CX
	ANDL $0x7fff, AX
	ORL  AX, CX
	MOVL CX, ret+16(FP)
	RET

// func enter(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)
//
// The first pass puts every key into its home bucket, if that has space. It lists at R13 the R12 keys
// that need more: the bucket is full, or another entry has the tag or may have spilled with it. The
// second pass takes those out again, and enters them with a full search.
TEXT ENTER, NOSPLIT, $16-72
	BEGIN
	FIRST

body:
	AHEAD
	BUCKET
	FILTER
	SHRXL R10, 60(BX), R14
	ANDL $1, R14
	SCAN(0)
	MOVL CX, 8(DX)
	MOVL SI, (R13)(R12*4)
	INCQ SI
	ANDL $0x7fff, AX
	ORL  AX, R14
	ANDL $0x7fff, CX
	LEAL 1(CX), AX
	SHRL $15, AX
	ORL  AX, R14
	NEGL R14
	LEAQ 64(BX), AX
	CMOVQEQ BX, AX
	ADCQ $0, R12
	PREFETCHT0 (AX)
	PUT
	NEXT(body)

	XORQ SI, SI
	XORQ DI, DI
	MOVQ buckets+32(FP), AX
	SHLQ $6, AX
	ADDQ R11, AX
	MOVQ AX, end-8(SP)

next:
	CMPQ SI, R12
	JGE  out
	MOVL (R13)(SI*4), R14
	INCQ SI
	HOME(R14)
	FREE(8(DX))
	MOVL $0, (CX)
	XORL R15, R15

	// Scan from the home bucket to the last one into which the key may have spilled, and on until an
	// entry is free. R15 is the first free entry, and R8 its bucket.
walk:
	SCAN(0)
	TESTL $0x7fff, AX
	JNZ  leave
	TESTQ R15, R15
	JNZ  last
	NOTL CX
	ANDL $0x7fff, CX
	JZ   further
	TZCNTL CX, CX
	LEAQ (BX)(CX*4), R15
	MOVQ BX, R8

last:
	FILTER
	SHRXL R10, 60(BX), AX
	TESTL $1, AX
	JZ   put

further:
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  onward
	MOVQ R11, BX

onward:
	// After all buckets, the key is absent. In a small table, every filter may have its bit.
	MOVL 0(DX), AX
	SHLQ $6, AX
	ADDQ R11, AX
	CMPQ AX, BX
	JNE  walk
	TESTQ R15, R15
	JZ   walk

put:
	MOVL 4(DX), AX
	ORL  12(DX), AX
	MOVL AX, (R15)
	MOVL 0(DX), BX
	SHLQ $6, BX
	ADDQ R11, BX
	FILTER

passed:
	CMPQ BX, R8
	JEQ  next
	MOVL 60(BX), AX
	BTSL R10, AX
	CMPB AX, $255
	JEQ  counted
	INCL AX

counted:
	MOVL AX, 60(BX)
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  passed
	MOVQ R11, BX
	JMP  passed

leave:
	MOVL R14, (R13)(DI*4)
	INCQ DI
	JMP  next

out:
	VZEROUPPER
	MOVQ DI, left+64(FP)
	RET

// func take(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)
//
// Short passes let the CPU work on more keys at once. The first finds the entries that have each key's
// tag. The second takes the first of them as the candidate, prefetches its key, and puts the address of
// that in the array at R12. The third frees the entry if the keys are equal, and otherwise lists the key
// at R13. The fourth searches further buckets for those R14 keys.
TEXT TAKE, NOSPLIT, $8-72
	BEGIN
	FIRST

find:
	AHEAD
	BUCKET
	SCAN(0)
	LEAQ 64(BX), CX
	ANDL $0x7fff, AX
	CMOVQEQ CX, BX
	PREFETCHT0 (BX)
	MOVL AX, 8(DX)
	NEXT(find)

	MOVQ R9, DX
	MOVQ n+16(FP), R12
	LEAQ (R13)(R12*4), R12
	MOVL tagMask+40(FP), R14

fetch:
	CANDIDATE
	ANDNL (BX), R14, AX
	MOVL AX, 12(DX)
	UNIT
	PREFETCHT0 8(AX)
	MOVQ AX, (R12)(SI*8)
	INCQ SI
	NEXT(fetch)

	MOVQ R9, DX
	XORQ SI, SI
	XORQ R14, R14

compare:
	CANDIDATE
	MOVQ (R12)(SI*8), AX
	MOVQ 8(AX), AX
	XORQ (R8)(SI*8), AX
	// The entry is 0 if there is no candidate, or if the event repeats the key.
	MOVL (BX), CX
	CMPL CX, $1
	SBBQ R10, R10
	ORQ  R10, AX
	MOVL SI, (R13)(R14*4)
	INCQ SI
	NEGQ AX
	CMOVLEQ DI, CX
	ADCQ $0, R14
	MOVL CX, (BX)
	NEXT(compare)

	XORQ SI, SI
	XORQ DI, DI
	MOVQ buckets+32(FP), AX
	SHLQ $6, AX
	ADDQ R11, AX
	MOVQ AX, end-8(SP)

next:
	CMPQ SI, R14
	JGE  out
	MOVL (R13)(SI*4), R12
	INCQ SI
	HOME(R12)
	CMPL 8(DX), $0
	JNE  leave // another key has the same tag, or the event repeats this key

	// Continue with the next bucket while the key may have spilled.
walk:
	FILTER
	SHRXL R10, 60(BX), AX
	TESTL $1, AX
	JZ   leave
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  onward
	MOVQ R11, BX

onward:
	MOVL 0(DX), AX
	SHLQ $6, AX
	ADDQ R11, AX
	CMPQ AX, BX
	JEQ  leave
	SCAN(0)
	ANDL $0x7fff, AX
	JZ   walk
	TZCNTL AX, CX
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL (BX)(CX*4), AX
	MOVL AX, 12(DX)
	UNIT
	MOVQ 8(AX), AX
	CMPQ AX, (R8)(R12*8)
	JNE  leave
	MOVL $0, (BX)(CX*4)
	// Decrement the spill count of each bucket from the key's home up to this one. A count of 0 also
	// clears the filter.
	MOVQ BX, R10
	HOME(R12)

passed:
	MOVL 60(BX), AX
	MOVBLZX AX, CX
	CMPL CX, $255
	JEQ  counted
	DECL AX
	XORL DX, DX
	CMPL CX, $1
	CMOVLEQ DX, AX
	MOVL AX, 60(BX)

counted:
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  more
	MOVQ R11, BX

more:
	CMPQ BX, R10
	JNE  passed
	JMP  next

leave:
	MOVL R12, (R13)(DI*4)
	INCQ DI
	JMP  next

out:
	VZEROUPPER
	MOVQ DI, left+64(FP)
	RET
