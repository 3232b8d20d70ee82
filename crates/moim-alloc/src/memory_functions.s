// memmove, memset and memcmp for x86-64. They need only SSE2, which every such processor has, and touch no byte outside
// their arguments. A short input is covered by two accesses that may overlap: one at its start, and one at its end.

.pushsection .text.moim_memory_functions, "ax", @progbits

// From this many bytes on, a string instruction repays the time that it takes to start.
.set .Lstring_bytes_min, 1024

.macro moim_function name
    .globl \name
    .type \name, @function
\name:
.endm

// rdi: destination, rsi: source, rdx: length. Every path loads a byte before any store can overwrite it.
.p2align 5
moim_function moim_memmove
.if {replaces_libc}
moim_function memmove
moim_function memcpy
.endif
    mov rax, rdi
    cmp rdx, 16
    jb .Lmove_below_16
    movups xmm0, [rsi]
    movups xmm1, [rsi + rdx - 16]
    cmp rdx, 32
    jbe .Lmove_ends_16
    movups xmm2, [rsi + 16]
    movups xmm3, [rsi + rdx - 32]
    cmp rdx, 64
    ja .Lmove_middle
.Lmove_ends_32:
    movups [rdi + 16], xmm2
    movups [rdi + rdx - 32], xmm3
.Lmove_ends_16:
    movups [rdi], xmm0
    movups [rdi + rdx - 16], xmm1
    ret
.Lmove_below_16:
    cmp edx, 8
    jb .Lmove_below_8
    mov rcx, [rsi]
    mov rsi, [rsi + rdx - 8]
    mov [rdi], rcx
    mov [rdi + rdx - 8], rsi
    ret
.Lmove_below_8:
    cmp edx, 4
    jb .Lmove_below_4
    mov ecx, [rsi]
    mov esi, [rsi + rdx - 4]
    mov [rdi], ecx
    mov [rdi + rdx - 4], esi
    ret
.Lmove_below_4:
    cmp edx, 1
    jb .Lmove_done
    movzx ecx, byte ptr [rsi]
    je .Lmove_first
    movzx esi, word ptr [rsi + rdx - 2]
    mov [rdi + rdx - 2], si
.Lmove_first:
    mov [rdi], cl
.Lmove_done:
    ret
// The first and the last 32 bytes stay in registers until the middle has been copied.
.Lmove_middle:
    lea r8, [rdx - 32]
    mov rcx, rdi
    sub rcx, rsi
    cmp rcx, rdx
    jb .Lmove_down
    cmp rdx, offset .Lstring_bytes_min
    jae .Lmove_long
.Lmove_up:
    mov ecx, 32
.Lmove_up_next:
    movups xmm4, [rsi + rcx]
    movups xmm5, [rsi + rcx + 16]
    movups [rdi + rcx], xmm4
    movups [rdi + rcx + 16], xmm5
    add rcx, 32
    cmp rcx, r8
    jb .Lmove_up_next
    jmp .Lmove_ends_32
// The destination begins inside the source.
.Lmove_down:
    movups xmm4, [rsi + r8 - 16]
    movups xmm5, [rsi + r8 - 32]
    movups [rdi + r8 - 16], xmm4
    movups [rdi + r8 - 32], xmm5
    sub r8, 32
    cmp r8, 32
    ja .Lmove_down
    jmp .Lmove_ends_32
// The string instruction is slow if the source begins just after the destination.
.Lmove_long:
    cmp rcx, -64
    ja .Lmove_up
    mov rcx, rdx
    rep movsb
    ret
.size moim_memmove, . - moim_memmove

// rdi: destination, sil: byte, rdx: length.
.p2align 5
moim_function moim_memset
.if {replaces_libc}
moim_function memset
.endif
    movzx esi, sil
    movabs rax, 0x0101010101010101
    imul rsi, rax
    mov rax, rdi
    cmp rdx, 16
    jb .Lset_below_16
    cmp rdx, offset .Lstring_bytes_min
    jae .Lset_long
    movq xmm0, rsi
    punpcklqdq xmm0, xmm0
    movups [rdi], xmm0
    movups [rdi + rdx - 16], xmm0
    sub rdx, 32
    jbe .Lset_done
    movups [rdi + 16], xmm0
.Lset_next:
    movups [rdi + rdx], xmm0
    movups [rdi + rdx + 16], xmm0
    sub rdx, 32
    ja .Lset_next
    ret
.Lset_below_16:
    cmp edx, 8
    jb .Lset_below_8
    mov [rdi], rsi
    mov [rdi + rdx - 8], rsi
    ret
.Lset_below_8:
    cmp edx, 4
    jb .Lset_below_4
    mov [rdi], esi
    mov [rdi + rdx - 4], esi
    ret
.Lset_below_4:
    cmp edx, 1
    jb .Lset_done
    mov [rdi], sil
    je .Lset_done
    mov [rdi + rdx - 2], si
.Lset_done:
    ret
.Lset_long:
    mov rcx, rdx
    xchg rax, rsi
    rep stosb
    mov rax, rsi
    ret
.size moim_memset, . - moim_memset

// rdi and rsi: the inputs, rdx: length. rcx is the offset of the bytes that are being compared.
.p2align 5
moim_function moim_memcmp
.if {replaces_libc}
moim_function memcmp
moim_function bcmp
.endif
    xor ecx, ecx
    cmp rdx, 16
    jb .Lcompare_below_16
    sub rdx, 16
.Lcompare_next:
    movups xmm0, [rdi + rcx]
    movups xmm1, [rsi + rcx]
    pcmpeqb xmm0, xmm1
    pmovmskb eax, xmm0
    xor eax, 0xffff
    jnz .Lcompare_mask
    cmp rcx, rdx
    je .Lcompare_done
    add rcx, 16
    cmp rcx, rdx
    cmova rcx, rdx
    jmp .Lcompare_next
.Lcompare_below_16:
    cmp edx, 8
    jb .Lcompare_below_8
    mov rax, [rdi]
    xor rax, [rsi]
    jnz .Lcompare_bits
    lea rcx, [rdx - 8]
    mov rax, [rdi + rcx]
    xor rax, [rsi + rcx]
    jnz .Lcompare_bits
    ret
.Lcompare_below_8:
    cmp edx, 4
    jb .Lcompare_below_4
    mov eax, [rdi]
    xor eax, [rsi]
    jnz .Lcompare_bits
    lea rcx, [rdx - 4]
    mov eax, [rdi + rcx]
    xor eax, [rsi + rcx]
    jnz .Lcompare_bits
    ret
.Lcompare_below_4:
    xor eax, eax
    cmp ecx, edx
    je .Lcompare_done
    mov al, [rdi + rcx]
    cmp al, [rsi + rcx]
    jne .Lcompare_byte
    inc ecx
    jmp .Lcompare_below_4
// rax has the bits that differ.
.Lcompare_bits:
    bsf rax, rax
    shr eax, 3
    add rcx, rax
    jmp .Lcompare_byte
// eax has one bit for each byte that differs.
.Lcompare_mask:
    bsf eax, eax
    add rcx, rax
.Lcompare_byte:
    movzx eax, byte ptr [rdi + rcx]
    movzx ecx, byte ptr [rsi + rcx]
    sub eax, ecx
.Lcompare_done:
    ret
.size moim_memcmp, . - moim_memcmp

.purgem moim_function
.popsection
