<?php

declare(strict_types=1);

namespace Spillgate\Internal;

/** Numbers that the workers share: in APCu, or else in files. With neither, they last as long as PHP's variables. */
final class Memory
{
    /** @var array<string, int> */
    private static array $own = [];

    private readonly string $scope;
    private readonly ?PrivateFiles $files;

    /** @param array $settings Only equal settings in one installation of the package share their numbers. */
    public function __construct(array $settings)
    {
        $this->scope = 'spillgate-' . md5(serialize([__DIR__, $settings]));
        $this->files = function_exists('apcu_enabled') && apcu_enabled() ? null : new PrivateFiles();
    }

    /** Whether the numbers outlast PHP's request. */
    public function isShared(): bool
    {
        return $this->files?->areUsable() ?? true;
    }

    /** A number is 0 at first. */
    public function get(string $name): int
    {
        $key = "$this->scope $name";
        return self::$own[$key] ?? ($this->files ? $this->files->get($key) : (int) apcu_fetch($key));
    }

    /**
     * Changes a number atomically, and returns its value before that.
     *
     * @param \Closure(int): int $change
     */
    public function update(string $name, \Closure $change): int
    {
        $key = "$this->scope $name";
        $before = $this->files ? $this->files->update($key, $change) : self::updateInApcu($key, $change);
        if ($before !== null) {
            unset(self::$own[$key]);
            return $before;
        }

        $before = self::$own[$key] ?? 0;
        self::$own[$key] = $change($before);
        return $before;
    }

    /** Returns true for one caller in each interval. */
    public function claim(string $name, int $intervalMs): bool
    {
        $now = (int) (microtime(true) * 1000);
        // the clock may have been set back
        $isDue = fn (int $last) => abs($now - $last) >= $intervalMs;
        return $isDue($this->update($name, fn ($last) => $isDue($last) ? $now : $last));
    }

    /** Returns null if APCu has no room. */
    private static function updateInApcu(string $key, \Closure $change): ?int
    {
        apcu_add($key, 0);
        while (is_int($before = apcu_fetch($key))) {
            if (apcu_cas($key, $before, $change($before))) {
                return $before;
            }
        }
        return null;
    }
}
