# SPDX-License-Identifier: Apache-2.0
# The boot sector of the guest of test_libvirt_hook.py. That guest runs inside an emulated
# hypervisor, where Linux would need many minutes to boot.
#
# It writes the numbers 1, 2, 3 and so on into a ring of 8 sectors, which alternate between two
# disks. Before it writes N, the sector must contain N - 8. After the write, it sends N to the
# serial port as 4 bytes. After a failure it sends 0 and halts. At boot, it continues after the
# highest number in the ring.
        .code16
        .set BUFFER, 0x8000
        .set RING, 8
        .set READ, 0x4200               # functions of the BIOS Enhanced Disk Drive Services
        .set WRITE, 0x4300

start:  xor %ebp, %ebp                  # the present number
        mov %bp, %ds
        mov %bp, %ss
        mov $0x7c00, %sp
        sti
        xor %edi, %edi                  # the highest number so far
scan:   mov $READ, %ax
        call transfer
        cmp BUFFER, %edi
        cmovb BUFFER, %edi
        inc %bp
        cmp $RING, %bp
        jb scan
        mov %edi, %ebp

next:   inc %ebp
        mov $READ, %ax
        call transfer
        mov %ebp, %eax
        sub $RING, %eax
        jbe 1f
        cmp BUFFER, %eax
        jne fail
1:      mov %ebp, BUFFER
        mov $WRITE, %ax
        call transfer
        call report
        .rept 4
        hlt                             # until the next tick of the timer
        .endr
        jmp next

fail:   xor %ebp, %ebp
        call report
1:      hlt
        jmp 1b

# Reads or writes the sector of the present number.
transfer:
        mov %bp, %dx
        and $RING - 1, %dx
        inc %dx
        mov $0x7c00 + packet - start, %si
        mov %dx, 8(%si)
        and $1, %dl
        or $0x80, %dl
        int $0x13
        jc fail
        ret

report: mov %ebp, BUFFER
        mov $BUFFER, %si
        mov $0x3f8, %dx
        mov $4, %cx
        rep outsb
        ret

packet: .word 16, 1, BUFFER, 0          # its size, the count of sectors, and the buffer
        .quad 0                         # the sector

        .org 510
        .word 0xaa55
