package enginehash

import (
	"crypto/sha256"
	"encoding/binary"
	"math"
)

// Opcodes of Python's pickle protocol 5.
const (
	pickleHead       = "\x80\x05\x95\x00\x00\x00\x00\x00\x00\x00\x00" // version, then one frame and its length
	pickleStop       = '.'
	pickleMemo       = 0x94
	pickleNone       = 'N'
	pickleMark       = '('
	pickleTuple      = 't'
	pickleTuple1     = 0x85 // 0x86 and 0x87 take two and three items
	pickleShortBytes = 'C'
	pickleShortText  = 0x8c
	pickleText       = 'X'
	pickleUint8      = 'K'
	pickleUint16     = 'M'
	pickleInt32      = 'J'
	pickleLong       = 0x8a
)

// saltTag precedes the cache salt among the extra keys of vLLM 0.35.
const saltTag = "cache_salt"

// AppendPickled appends the hashes that vLLM's default algorithm, sha256, gives the
// complete blocks of a text prompt without LoRA. seed is PYTHONHASHSEED or DefaultSeed.
// Blocks that pickle to more than 64 KiB are not reproduced.
func AppendPickled(dst []uint64, seed, salt string, tokens []uint32, blockSize int) []uint64 {
	var p Pickled
	digest := p.Root(seed)
	for at := 0; blockSize > 0 && at+blockSize <= len(tokens); at += blockSize {
		digest, salt = p.Block(&digest, tokens[at:at+blockSize], salt), ""
		dst = append(dst, FoldVLLM(digest))
	}
	return dst
}

// Pickled computes the digests behind AppendPickled. It reuses a buffer, so it is not safe for concurrent use.
type Pickled struct{ buf []byte }

// Root returns the parent of every first block (NONE_HASH).
func (*Pickled) Root(seed string) Digest {
	return sumPickle(appendPickledText([]byte(pickleHead), seed))
}

// Block returns the digest of one block below parent. Only a prompt's first block has a salt.
func (p *Pickled) Block(parent *Digest, tokens []uint32, salt string) Digest {
	b := append(append(p.buf[:0], pickleHead...), pickleShortBytes, sha256.Size)
	b = append(append(b, parent[:]...), pickleMemo)
	b = appendPickledTokens(b, tokens)
	if salt != "" {
		b = appendPickledText(appendPickledText(b, saltTag), salt)
		b = append(b, pickleTuple1+1, pickleMemo, pickleTuple1, pickleMemo)
	} else {
		b = append(b, pickleNone)
	}
	p.buf = append(b, pickleTuple1+2, pickleMemo)
	return sumPickle(p.buf)
}

func sumPickle(b []byte) Digest {
	b = append(b, pickleStop)
	binary.LittleEndian.PutUint64(b[len(pickleHead)-8:], uint64(len(b)-len(pickleHead)))
	return sha256.Sum256(b)
}

func appendPickledText(b []byte, s string) []byte {
	if len(s) <= math.MaxUint8 {
		b = append(b, pickleShortText, byte(len(s)))
	} else {
		b = binary.LittleEndian.AppendUint32(append(b, pickleText), uint32(len(s)))
	}
	return append(append(b, s...), pickleMemo)
}

func appendPickledTokens(b []byte, tokens []uint32) []byte {
	end := byte(pickleTuple1 + len(tokens) - 1)
	if len(tokens) > 3 {
		b, end = append(b, pickleMark), pickleTuple
	}
	for _, t := range tokens {
		switch {
		case t <= math.MaxUint8:
			b = append(b, pickleUint8, byte(t))
		case t <= math.MaxUint16:
			b = append(b, pickleUint16, byte(t), byte(t>>8))
		case t <= math.MaxInt32:
			b = binary.LittleEndian.AppendUint32(append(b, pickleInt32), t)
		default:
			b = append(binary.LittleEndian.AppendUint32(append(b, pickleLong, 5), t), 0)
		}
	}
	return append(b, end, pickleMemo)
}
