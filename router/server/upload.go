package server

import (
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/router/quota"
)

// upload admits a body of more than freeBytes as it arrives, by the rule of package quota. It first takes a place
// among the large bodies, if it needs one, and then memory of its kind. A body without a declared length moves on to
// later kinds. A request thus waits only for a later quota than those that it holds, which excludes deadlocks.
type upload struct {
	c        *call
	progress quota.Upload
	final    sizeClass // the class that the body is expected to reach; 0 before the first admission
	deadline time.Time // for reading the body; waits for memory postpone it
	arrived  bool      // the whole body
}

func newUpload(c *call) *upload {
	return &upload{c: c, deadline: time.Now().Add(c.router.cfg.ReadTimeout)}
}

// grow moves the body, which has filled its buffer, to a larger one.
func (u *upload) grow() error {
	c := u.c
	began := time.Now()
	final := classOf(c.expectedLength())
	class := classOf(quota.Capacity(int64(len(c.body.raw)), final.bytes()))
	var err error
	if final == u.final {
		err = u.reserve(c.input, class.bytes()-c.class.bytes())
	} else {
		err = u.enter(final, class.bytes())
	}
	if err != nil {
		return err
	}
	u.deadline = u.deadline.Add(time.Since(began))
	c.readUntil(u.deadline)
	grown := c.router.memory.emptyBody(class)
	grown.raw = append(grown.raw, c.body.raw...)
	c.releaseBody()
	c.body = grown
	c.class = class
	return nil
}

// enter replaces the call's grant by one for a body that is expected to reach the class final.
func (u *upload) enter(final sizeClass, bytes int64) error {
	c := u.c
	memory := &u.c.router.memory
	u.final = final
	u.stepAside()
	if c.large == nil && final.bytes() > largeBody {
		c.large = memory.large.NewGrant(&u.progress, u.interrupt)
		place := quota.Need{Bytes: 1, Limit: int64(c.router.cfg.MaxLargeBodies)}
		switch err := c.large.Grow(c.r.Context(), place, c.router.cfg.QueueTimeout); {
		case errors.Is(err, quota.ErrDropped):
			return errSlowBody
		case err != nil:
			return c.reject(c.refuseAsBusy("too many large requests at the same time, try again"))
		}
	}
	if memory.budget == nil {
		return nil
	}
	next := memory.quotas[final.kind()].NewGrant(&u.progress, u.interrupt)
	if err := u.reserve(next, bytes); err != nil {
		next.Release()
		return err
	}
	c.input.Release()
	c.input = next
	return nil
}

// stepAside moves a body that has outgrown its kind to a share of its own, so that it keeps no smaller body waiting
// while it waits itself. If that share is full, the body stays.
func (u *upload) stepAside() {
	c := u.c
	held := c.input.Bytes()
	if held == 0 {
		return
	}
	memory := &c.router.memory
	aside := memory.outgrown.NewGrant(nil, nil)
	if aside.Grow(c.r.Context(), quota.Need{Bytes: held, Limit: memory.budget.Share()}, 0) != nil {
		aside.Release()
		return
	}
	c.input.Release()
	c.input = aside
}

// reserve adds memory to a grant of the upload.
func (u *upload) reserve(grant *quota.Grant, bytes int64) error {
	c := u.c
	err := c.grow(grant, u.final.kind(), bytes, bodyFactor*u.final.bytes(), u.mayOutgrow(), c.router.cfg.QueueTimeout)
	switch {
	case errors.Is(err, quota.ErrDropped):
		return errSlowBody
	case err != nil:
		return c.reject(c.refusalOf(err))
	}
	return nil
}

func (u *upload) mayOutgrow() bool {
	return u.c.r.ContentLength < 0 && !u.arrived && u.final.kind() != hugeBodies
}

// complete waits for the memory to parse the whole body.
func (u *upload) complete() error {
	c := u.c
	u.arrived = true
	if err := u.reserve(c.input, (bodyFactor-1)*c.class.bytes()); err != nil {
		return err
	}
	if !c.input.Complete() || !c.large.Complete() {
		return errSlowBody
	}
	return nil
}

// interrupt ends the read of a dropped upload. It runs on another request's goroutine.
func (u *upload) interrupt() { u.c.readUntil(time.Unix(1, 0)) }

// expectedLength returns the declared length of the body. Without one, it assumes the longest of the next kind.
func (c *call) expectedLength() int64 {
	for _, length := range [...]int64{c.r.ContentLength, largeBody, hugeBody} {
		if length >= int64(len(c.body.raw)) {
			return length
		}
	}
	return c.route.maxBody
}
